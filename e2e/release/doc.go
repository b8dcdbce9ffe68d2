// Package release holds this version to the interface and the stored data of every recorded release, and runs
// sidecars of several versions side by side.
//
// With the build tag released it also runs each release's own tests and examples, from the history and unchanged,
// against the present binary. testdata/corrected.yaml lists the only ones that may fail. testdata/flaky.yaml lists
// those that may run again, since they also fail with the binary of their own release.
//
// # When a test of a release fails
//
// .cache/released has the output of each failure. A line in the changelog allows no break.
//
//	the test fails because                         what to do
//	the product has changed                        repair the product
//	it expects a wrong result that was corrected   name the test and that result in corrected.yaml
//	it has a race, also with its own binary        name the test, its message and its rate in flaky.yaml
//
// flaky.yaml says how to measure the rate. After a listed race, a test runs again, twice at most. A test that loses its
// port to another test's process starts once more. The last lines of the report name every further run.
package release
