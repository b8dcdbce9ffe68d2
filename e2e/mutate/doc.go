// Package mutate does mutation testing, which checks the tests themselves. It injects bugs into the
// code, one at a time, and requires a test to catch each of them.
//
// # Handwritten mutants
//
// The files in testdata list handwritten bugs, grouped by package. Each bug is injected through a
// build overlay, so no file in the checkout changes. The bug's test must pass without the bug, and
// must fail an assertion with it. A panic, a timeout or a compile error doesn't count.
//
// Bugs in Go functions and Lua scripts are all compiled into one build, in which an environment
// variable activates one bug at a time. A bug that doesn't compile therefore makes the others fail
// too. A bug whose test reads the source code or clears the environment needs `own_build: true`.
//
// `make mutate` injects the bugs. `make test` only checks that each bug still applies to the source
// and that its test exists. `make test-gate` also requires that test to have passed.
//
// # Generated mutants
//
// `make mutants` generates mutants automatically, by changing one operator in one of the packages
// listed in search_test.go. The package's own tests must catch 90% of the mutants that compile. For
// larger packages, a sample of 200 mutants is tried, and SEED selects a different sample.
// RUN=PACKAGE/REGEXP selects mutants by name, including those outside the sample. No mutants are
// generated for the Lua scripts.
//
// Each test first runs alone, to measure its coverage and duration. Each mutant then runs against
// the tests that cover its line, fastest first, except for the long table tests and models. A
// mutant counts as caught if a test fails repeatably with the mutant and passes without it, or if a
// run takes twice as long as without the mutant. The output lists the line of each surviving
// mutant. A survivor either needs a new test or doesn't change the package's behavior.
//
// If the test servers are already running, you can try a new test against selected survivors like
// this:
//
//	go test -tags mutate -v -parallel 4 ./e2e/mutate -run 'TestMutantsAreNoticed/rabbit/(loop.go:12:|link.go:34:)' \
//		-mutants.tests TestNew -mutants.skip '^TestModel$'
package mutate
