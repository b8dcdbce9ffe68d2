// Package sim runs the code of production in virtual time, under seeded faults.
//
// Each of three sidecars has the real lease manager, job table, gate, CouchDB handler, store client and registry.
// The real scripts run on an in-memory Valkey, and documents go to the model of package couchtest. RabbitMQ
// is not imitated: a message arrives when its sender calls the judge. Two targets are always contended. Others are used
// for a few seconds each, so that their calls take the fast path of the scripts.
//
// # Faults
//
// Requests and answers of both servers are late or lost. A sender stands still in front of its last
// look at the clock. A sidecar is cut off, or killed while its worker goes on. A worker loses its
// channel. The lease store restarts with its data. With an even seed it also comes back without its last
// seconds. Every fourth seed has a namespace of format 2, which an operator recovers once a sidecar has
// closed it. Timers of a sidecar never stand still: the nemesis has that fault.
//
// # What is checked
//
//   - No two leases write with one token.
//   - No write arrives behind one of a later lease, and every accepted write arrives.
//   - A writer sends before not_after, and another settler after it.
//   - A job begins when the writes of earlier leases have arrived.
//   - No run of a job writes after another worker has had its target.
//   - Half of the runs publish without confirms. If such a message is given up, no later document passes under its lease.
//   - After the last fault, a job of every target is completed within 30 s, and no write of
//     a job is refused from then on.
//
// A write that the store has forgotten may be lost, arrive after the next job has begun, or be held up by its
// server beyond that job's writes. A write whose ending the store has forgotten may arrive late. A forgotten
// job counts only if it has written.
//
// # Reserved tokens
//
// TestTokensAfterStoreRollback has only store clients, the scripts and the registry. The store restarts into any
// earlier state of any history, many times, between jobs, leases of the API, releases and revocations of the same
// locks. Tokens must rise, a predecessor must hide no lease that has written,
// no commit may follow one with a higher token, a revocation or a release, a restart that
// loses nothing must end no lease, and nobody recovers anything.
//
// TestAPILeasesAfterStoreRollback does the same with mostly local leases, which any process tries to renew. After
// a restart that loses nothing, the holder's renewal must also make a lease usable for every process.
// There a successor usually hides a lost release. So TestReleasedLocalLeaseCommitsInNoEarlierState takes one lease through
// every pair of events, releases it, and tries it in each state that the store has had.
//
// # Tokens from the clock
//
// TestTokensWithoutARegistry has no registry. The store restarts into any earlier state, with or without its processes, and
// continues by itself or after a recovery. Tokens must rise, also in an epoch above the clock, and no lease that its
// holder has released may commit. TestLaggingClockDoesNotLowerTokens sets the clock back at such a restart.
//
// # Borrowed leases
//
// TestWritesUnderBorrowedLeases has StarIntel's lease service, a server that borrows its leases, and two actors that adopt or
// replace them. Leases are renewed, released, revoked and abandoned, and the store restarts with or without its last states.
// The server writes only under StarIntel's current lease, and always under that one, unless the store has lost data or the
// adopter is silent. A lease has one adopter, no actor waits for a borrower, and no two leases write with one token.
//
// # Seeds
//
// A seed chooses the faults. Go's scheduler and the jitter of retries are not seeded, so two runs of a
// seed can differ. A failure therefore prints its history.
package sim
