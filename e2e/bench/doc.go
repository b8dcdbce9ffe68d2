// Package bench measures the sidecar beside peers in the same run. docs/performance.md has the figures.
//
// The floor of a job is the cost of the protocol's requests alone. The same worker sends them itself, with a plain
// lock and a plain SET instead of the scripts, and with HAProxy instead of the sidecar. Faster code can bring a job
// near the floor, and only a protocol with fewer writes can go beyond it.
//
// BENCH selects benchmarks, as go test -bench does: make bench BENCH='JobCost|ManyTargets/=100000$'. Without it, make
// bench runs all of them. It then also shows how cost grows with leases, connections, locks, identities and the size of
// messages.
//
// BENCH=Contention adds what those lack: a delay to the servers, a fleet of sidecars, and busy keys. The command chart draws
// the figures of the busy keys.
//
// BENCH=Release compares with the last release alone, in longer rounds: short jobs, a burst after a quiet minute, a revocation,
// and jobs and renewals beside large writes. BenchmarkMaxRequeues compares a healthy job with and without that field.
//
// # What a job costs the lease store
//
// BenchmarkJobCost gives these figures on the machine of docs/performance.md:
//
//	consumers   targets   script calls   bytes in Valkey after 5 minutes   append-only file
//	1 or 16     new       4.0            1,700                             12 KB
//	1 or 16     known     4.0 to 4.1     380                               11 KB
//
// The bytes stay only until a target has 20 leases in its history, or is reclaimed. No job asks the registry. A job needs a
// fifth call if its acknowledgement is a commit, as in the row with_job of BenchmarkJobCapacity, and often when its worker
// does not wait for confirms.
//
// A server that is not saturated shares fewer syncs: a job then takes 1.5 to 3.2 ms of its CPU time.
//
// BenchmarkRecords shows the share of the sidecar's CPU time that the record of a healthy job takes. It should stay below 2 %.
//
// # The lease API
//
// Concurrent acquisitions of new targets share a read of the registry, unless CouchDB is a cluster.
package bench
