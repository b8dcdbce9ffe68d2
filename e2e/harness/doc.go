// Package harness starts sidecars and servers for the tests of e2e and of its folders.
//
// A [World] is the fixture of one test: a namespace, a database and a queue of its own on the
// shared servers. It starts each [Sidecar] as a process, and reads the stores past the sidecars. A test that
// harms a server starts its own: an [DedicatedStore] or an [DedicatedBroker]. Everything ends with its test.
package harness
