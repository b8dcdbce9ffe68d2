// Package e2e tests the whole sidecar as a process, with a real Valkey, a real RabbitMQ and a
// server with CouchDB's API. Tests stop and kill sidecars at the most dangerous points of a write,
// and check what the stores hold afterwards.
//
// The scenarios are here, their fixture is in e2e/harness, and each other kind of test has a folder.
// No mock may take the place of a service, and a missing service fails the run.
//
// The checks are tested, too: the same scenario runs with a build whose gate accepts every write,
// and must fail.
package e2e
