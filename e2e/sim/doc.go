// Package sim runs the production code in virtual time, with faults chosen by a seed.
//
// Each of three simulated sidecars uses the real lease manager, job table, gate, CouchDB handler,
// store client and registry. The real Lua scripts run on an in-memory Valkey, and documents go to
// the CouchDB model in package couchtest. RabbitMQ isn't simulated: a message counts as arrived
// when its sender reports it to the checker. Two keys are always contended. Other keys are used for
// a few seconds each, so that their calls take the scripts' fast path.
//
// # Faults
//
//   - Requests to Valkey and CouchDB, and their responses, are delayed or lost.
//   - A sender pauses just before it checks the clock for the last time.
//   - A sidecar is cut off from the network, or is killed while its worker keeps running.
//   - A worker loses its channel.
//   - Valkey restarts with its data. With an even seed, it also restarts without its last few
//     seconds of data.
//
// Every fourth seed uses a namespace in storage format 2, which a simulated operator recovers once
// a sidecar has closed it. A sidecar's timers are never paused; package nemesis covers that fault.
//
// # What is checked
//
//   - No two leases write with the same fencing token.
//   - No write arrives after a write made under a later lease, and every accepted write arrives.
//   - The sidecar that accepted a write sends it before its not_after deadline. Another sidecar
//     that settles the write sends it only after that deadline.
//   - A job starts only after the writes of earlier leases have arrived.
//   - No attempt at a job writes after another worker has held its key.
//   - Half of the attempts publish without confirms. If the sidecar abandons such a message, it
//     accepts no later document under the same lease.
//   - After the last fault, a job completes for every key within 30 s, and no job's write is
//     refused from then on.
//
// Data loss in Valkey weakens these checks. A write that Valkey has forgotten may be lost, may
// arrive after the next job has started, or may be delayed by its server until after that job's
// writes. A write whose outcome Valkey has forgotten may arrive late. A job whose lease Valkey has
// forgotten counts only if it has written something.
//
// # Reserved tokens
//
// TestTokensAfterStoreRollback uses only store clients, the Lua scripts and the registry. It runs
// jobs, lease API acquisitions, releases and revocations on the same locks, and in between
// repeatedly rolls Valkey back to any state that it has ever had. The test checks that:
//
//   - Fencing tokens increase.
//   - The predecessor reported for a new lease doesn't skip a lease that has written.
//   - No commit follows a commit with a higher token, or the revocation or release of its lease.
//   - A restart that loses no data invalidates no lease.
//   - No manual recovery is needed.
//
// TestAPILeasesAfterStoreRollback does the same with mostly local leases, which any process may try
// to renew. After a restart that loses no data, a renewal by the holder must also make the lease
// usable by every process.
//
// In that test, a later lease usually masks a release that Valkey has forgotten.
// TestReleasedLocalLeaseCommitsInNoEarlierState covers that gap. It takes one lease through every
// pair of events, releases it, and then tries to commit under it in each state that Valkey has had.
//
// # Tokens from the clock
//
// TestTokensWithoutARegistry runs without a registry. Valkey is rolled back to any earlier state,
// with or without a restart of the client processes, and resumes either by itself or after a
// recovery. Tokens must increase, even in an epoch that is ahead of the clock, and a lease that its
// holder has released must not commit. TestLaggingClockDoesNotLowerTokens also sets the clock back
// during such a restart.
//
// # Borrowed leases
//
// TestWritesUnderBorrowedLeases simulates StarIntel's lease service, a server that borrows that
// service's leases, and two actors that adopt or replace them. Leases are renewed, released,
// revoked and abandoned, and Valkey restarts with or without its latest data. The test checks that:
//
//   - The server writes only under StarIntel's current lease. It can always write under that lease,
//     unless Valkey has lost data or the adopter has stopped responding.
//   - A lease has only one adopter.
//   - No actor waits for a borrower.
//   - No two leases write with the same fencing token.
//
// # Seeds
//
// The seed determines the faults, but not goroutine scheduling or retry jitter, so two runs with
// the same seed can differ. A failing test therefore prints the history of its events.
package sim
