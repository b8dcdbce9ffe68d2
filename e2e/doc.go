// Package e2e tests the sidecar end to end, as a separate process, against a real Valkey, a real
// RabbitMQ and a CouchDB-compatible server. The tests pause and kill sidecars at the most dangerous
// points of a write, and then check what the servers have stored.
//
// This package holds the pre-merge scenarios, e2e/operations holds the nightly ones, e2e/harness
// holds their fixtures, and every other kind of test has its own subdirectory. Tests must not
// replace a server with a mock, and a missing server fails the run.
//
// The checks themselves are tested too: a scenario is repeated with a build that accepts every
// write, and the checks must then fail.
//
// # Which command runs a test
//
// A test's directory decides when it runs. The files of this package run before a merge, and those
// of e2e/operations run only nightly. e2e/plan.txt gives each package its stage, and lists the
// exceptions: the files that run earlier than their package, such as those of `make test`, and
// single tests. `make test` fails if a new package has no row there. A test that needs a real
// CouchDB or root must also be listed in deploy/test-needs.txt.
//
// `make test` installs the three servers, compiles the project once, and runs the first stage
// without the race detector. It also tests every package outside e2e.
//
// `make test-gate` runs the pre-merge tests: `make test` plus the rows of the "gate" stage, with
// the same build. It fails unless every test that e2e/mutate relies on to catch an injected bug has
// passed.
//
// `make test-all` runs the nightly tests, and fails if any test isn't run by some command. It uses
// the race detector, except for fuzzing, simulations, models and long table tests. One of the fault
// injection (nemesis) runs also builds its sidecars without the race detector, so that they
// exercise the same socket code as a release.
//
// # Servers and tools
//
// A test of failed CouchDB logins must use its own user, and fail at most four times. After more
// failures, CouchDB 3.4 and later lock the user out for five minutes.
//
// A test looks up a server with leasetest.Service, and declares a tool that it needs with
// leasetest.RequireTool. If the server or tool is missing, a plain `go test` skips the test. Under
// make, or once the test servers have been started, the test fails instead.
//
// deploy/services.sh explains how the CouchDB implementation is chosen. The servers keep their data
// in /dev/shm if 8 GiB are free there and TMPDIR isn't set.
package e2e
