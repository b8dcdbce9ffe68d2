// Package harness starts sidecars and servers for the tests in e2e and its subpackages.
//
// A [World] is the fixture of one test: its own Valkey namespace, CouchDB database and RabbitMQ
// queue on the shared test servers. A World starts each [Sidecar] as a separate process, and reads
// the servers directly to check what the sidecars did.
//
// A test that needs to kill or reconfigure a server starts its own, as a [DedicatedStore] or a
// [DedicatedBroker]. Everything that a test starts is cleaned up when the test finishes.
//
// Fixtures that tests of several packages share build on a World. A [JobConsumer] is a sidecar with
// a worker, a [FaultFixture] can also cut the sidecar off from each server, and a [Pipeline] has two
// stages of workers. A helper that only one package uses belongs in that package.
package harness
