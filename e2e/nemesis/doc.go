// Package nemesis runs workers under randomly injected faults, on single servers and on clusters,
// and then checks what the servers have stored. Each checker has its own test, which feeds it the
// kind of violation that it must detect.
//
// # Workers and faults
//
// Five sidecars have three workers each, and no worker checks whether it still holds its lease. The
// first worker reads a document that all sidecars share, waits, and then overwrites whichever
// revision is current. The second publishes messages under a single lock in the same way. The third
// writes documents, attachments and messages under 60 locks. Every five seconds, a worker and its
// sidecar are paused until another sidecar has taken over.
//
// The test injects these faults, and fails if one of them didn't actually take effect:
//
//   - Workers, sidecars, Valkey and RabbitMQ are stopped, starved, suspended and killed.
//   - Network connections are cut, slowed down, left half open, or blocked in one direction. Clocks
//     are reset, frozen, and made to jump.
//   - Writes reach CouchDB up to five seconds after their connection was cut, so the sender never
//     sees the response.
//   - Valkey runs out of memory or disk space, evicts keys, is flushed, loses the tail of its
//     append-only file, fails over to a lagging or empty replica, and is restored from a backup.
//   - Leases are revoked in the middle of a write, two sidecars use the same name, and workers
//     without a lease try to bypass fencing.
//
// # Checks
//
//   - Fencing tokens increase, no two leases on a key overlap, and no write is accepted outside its
//     lease.
//   - A lower token never follows a higher one in the database's changes feed, in the shared
//     document's history or in the queue.
//   - No acknowledged write is missing, and no stored write has bypassed fencing.
//   - Every key is linearizable when viewed as a register of fencing tokens.
//   - After the last fault, every lock accepts a write within 40 s, and every quarantined write has
//     a documented cause.
//
// The checks allow three exceptions, which are documented in docs/known-limits.md:
//
//   - A duplicate of a message may arrive late, if an earlier copy with the same commit ID has
//     arrived.
//   - The first copy of a message may arrive late, if data loss in Valkey put that same commit back
//     into the commit log and the worker never received a confirm.
//   - A token may be issued twice, if it wasn't used the first time and Valkey lost keys while
//     running.
//
// # Queue workers
//
// Four unmodified pika and Celery workers lose their servers, or are paused, restarted and killed
// in the middle of a job. Their checkers look for stale results, for jobs that disappear, and for
// jobs that wait behind a different key. Set FENCERIDER_TEST_NEMESIS_RELEASE to run these workers
// against a release.
//
// # Clusters
//
// In the cluster tests, one CouchDB node behind a load balancer also misses writes. Document
// creations, bulk writes and writes under `origin: ordered` must still have the same outcome as on
// a single node. FENCERIDER_TEST_NEMESIS_RELEASE applies to this test too.
//
// In another test, queue workers wait for a busy key while their RabbitMQ node crashes and comes
// back. That leaves a job stuck, and the remedy given in the manual must unblock it.
//
// # The report
//
// nemesis-report.md lists the seed, how often each fault occurred, and what the run couldn't test.
package nemesis
