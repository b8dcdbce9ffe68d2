// Package e2e tests the whole sidecar as a process, with a real Valkey, a real RabbitMQ and a
// server with CouchDB's API. Tests stop and kill sidecars at the most dangerous points of a write,
// and check what the stores hold afterwards.
//
// The scenarios are here, their fixture is in e2e/harness, and each other kind of test has a folder.
// No mock may take the place of a service, and a missing service fails the run.
//
// The checks are tested, too: the same scenario runs with a build whose gate accepts every write,
// and must fail.
//
// # Which command runs a test
//
// e2e/plan.txt gives each file below e2e its stage, and a reason if that is the night. A new file fails `make test` until it has a
// row. A test that needs a real CouchDB or root also goes on the list deploy/test-needs.txt.
//
// `make test` installs the three servers, compiles once, and runs without the race detector. It runs every package outside
// e2e, too.
//
// `make test-gate` adds its rows, with the same build. It fails unless the test of each planted bug has passed.
//
// `make test-all` fails if a test belongs to no command. It uses the race detector, except for the fuzzing, the simulation,
// the models, the long tables, and the sidecars of one nemesis, which so run the socket code that ships.
//
// # Servers and tools
//
// A test that fails a login at CouchDB does so with a user of its own, and at most four times. CouchDB 3.4 and later then
// lock that user out for five minutes.
//
// A test gets its server from leasetest.Service, and asks for a tool with leasetest.RequireTool. If that is missing, a plain
// `go test` skips the test. Under make, or once the servers are started, the test fails. deploy/services.sh says which CouchDB
// the tests take. Servers keep their data in /dev/shm if 8 GiB are free, unless TMPDIR is set.
package e2e
