// Package nemesis runs workers under random faults, on single servers and on clusters, and judges what the
// stores hold afterwards. Each checker has a test that plants what the checker must find.
//
// # Workers and faults
//
// Five sidecars have three workers each, and no worker checks whether it still has its lease. One worker reads a
// document that all sidecars share, waits, and overwrites whatever revision is there. One publishes under one lock in
// the same way. One writes documents, attachments and messages under 60 locks. Every five seconds a worker and its
// sidecar are paused until their successor has begun. A run fails if one of its faults did not really happen:
//
//   - Workers, sidecars, the lease store and the broker are stopped, starved, suspended and killed.
//   - Links are cut, slow, half open, or lose one direction. Clocks are set, frozen, and jump.
//   - Writes reach CouchDB up to five seconds after their connection was cut, and nobody hears the answer.
//   - The lease store runs out of memory and disk, evicts, is flushed, loses the end of its log, fails over to a
//     lagging or empty replica, and is restored from a backup.
//   - Leases are revoked in the middle of a write, two sidecars share a name, and workers without a lease try to
//     bypass the fence.
//
// # Checks
//
//   - Fencing tokens rise, no two leases of a target overlap, and nothing was accepted outside its lease.
//   - No lower token follows a higher one in the database's feed, in the shared document's history or in the queue.
//   - No acknowledged write is missing, and no write is there that did not pass the fence.
//   - Every target is linearizable as a register of fencing tokens.
//   - After the last fault every lock takes a write within 40 s, and the quarantine holds only writes with a
//     documented cause.
//
// The checks excuse three exceptions of docs/known-limits.md. A late copy of a message needs an earlier one with its commit id.
// A late first copy needs a loss that has put this very commit back into the log, and a worker that got no confirmation.
// A repeated token must be unused, and needs a running store that has lost keys.
//
// Four unchanged queue workers, of pika and Celery, lose their servers or are paused, restarted and killed in the
// middle of a job. Their checkers look for a stale result, a lost job, and a job that waits for another target.
// FENCERIDER_TEST_NEMESIS_RELEASE runs them against a release.
//
// In the cluster, a node of CouchDB also misses writes behind a load balancer. Creations, bulk writes and ordered origins
// must then end as on a single node. The same variable runs this against a release.
//
// Queue workers on the cluster wait for a busy key while their node of RabbitMQ crashes and returns. The manual's remedy must free
// the job that is stuck then.
//
// The report, nemesis-report.md, has the seed, how often each fault happened, and what a run cannot test.
package nemesis
