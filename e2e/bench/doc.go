// Package bench benchmarks the sidecar against alternatives that are measured in the same run. The
// results are in docs/performance.md.
//
// The "floor" is the cost of just the requests that the protocol needs for a job. To measure it,
// the same worker sends those requests itself, with a plain lock and a plain SET instead of our Lua
// scripts, and through HAProxy instead of the sidecar. Faster code can bring a job close to the
// floor. Only a protocol with fewer writes could beat it.
//
// BENCH selects benchmarks, like go test -bench:
//
//	make bench BENCH='JobCost|ManyTargets/=100000$'
//
// Without BENCH, make bench runs everything, and also shows how the cost grows with the number of
// leases, connections, locks and identities, and with message size.
//
// BENCH=Contention covers what the other benchmarks leave out: network latency to the servers, a
// fleet of sidecars, and contended keys. The chart command plots the results for contended keys.
//
// BENCH=^BenchmarkBacklog measures how long other keys wait behind one key's backlog.
//
// BENCH=Release compares only with the last release, in longer rounds. It measures short jobs, hot
// keys, a burst after an idle minute, a revocation, and jobs and renewals that run alongside large
// writes.
// BenchmarkMaxRequeues compares a healthy job with and without the policy field max_requeues.
//
// # What a job costs the lease store
//
// BenchmarkJobCost gives these results on the machine described in docs/performance.md:
//
//	consumers   keys    script calls   bytes in Valkey after 5 minutes   append-only file
//	1 or 16     new     4.0            1,700                             12 KB
//	1 or 16     known   4.0 to 4.1     380                               11 KB
//
// A key's memory use stops growing once its history holds 20 leases, and is freed when its lock is
// reclaimed. Jobs make no requests to the registry. A job needs a fifth script call if its
// acknowledgement goes through the commit log, as in the with_job row of BenchmarkJobCapacity. It
// often needs a fifth call, too, if its worker doesn't wait for publisher confirms.
//
// A Valkey server that isn't saturated batches fewer writes into each fsync. A job then costs it
// 1.5 to 3.2 ms of CPU time.
//
// BenchmarkRecords shows how much of the sidecar's CPU time goes into recording a healthy job's
// attempt. The share should stay below 2%.
//
// # The lease API
//
// Concurrent acquisitions of new keys share one read of the registry, unless CouchDB is a cluster.
package bench
