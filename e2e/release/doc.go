// Package release holds this version to the interface and the stored data of every recorded release, and runs
// sidecars of several versions side by side.
//
// With the build tag released it also runs each release's own tests and examples, from the history and unchanged,
// against the present binary. testdata/corrected.yaml lists the only ones that may fail. testdata/flaky.yaml lists
// those that may run again, since they also fail with the binary of their own release.
package release
