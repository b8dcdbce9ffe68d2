// Package mutate plants bugs, one at a time, and demands that a test notices each of them.
//
// The files in testdata list the bugs by room. A bug is planted by an overlay of the build, so no file
// of the checkout changes. Its test must pass without the bug, and fail with it by an assertion: a
// panic, a time-out and an error of the compiler do not count.
//
// `make mutate` plants the bugs. `make test` only checks that each of them still fits the source, and that its
// test exists.
package mutate
