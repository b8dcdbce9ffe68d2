// Package mutate plants bugs, one at a time, and demands that a test notices each of them.
//
// The files in testdata list the bugs by room. A bug is planted by an overlay of the build, so no file
// of the checkout changes. Its test must pass without the bug, and fail with it by an assertion: a
// panic, a time-out and an error of the compiler do not count. The bugs in functions and Lua scripts share one build, in which
// a variable wakes one of them. So one that does not compile fails the others, too. A bug whose test reads the source
// or clears the environment needs `own_build: true`.
//
// `make mutate` plants the bugs. `make test` only checks that each of them still fits the source, and that its
// test exists. `make test-gate` demands that this test has passed.
//
// `make mutants` tries bugs that nobody has chosen. A mutant changes one operator of a package that search_test.go
// lists. The package's own tests must notice 90 % of the mutants that compile; of the larger packages, a sample of 200
// is tried, and SEED selects another. RUN=PACKAGE/REGEXP selects mutants by name, also outside the sample.
//
// Each test first runs alone, for its coverage and its duration. A mutant then runs with the tests that reach its
// line, the cheapest first, but not with the long tables and models. A failure counts if it repeats and the test passes
// without the mutant. So does a run that takes twice as long as one without it. The output has the line of each
// survivor: it needs a test, or it does not change what the package does. The Lua scripts have only planted bugs.
//
// If the servers run already, a new test is tried with some survivors like this:
//
//	go test -tags mutate -v -parallel 4 ./e2e/mutate -run 'TestMutantsAreNoticed/rabbit/(loop.go:12:|link.go:34:)' \
//		-mutants.tests TestNew -mutants.skip '^TestModel$'
package mutate
