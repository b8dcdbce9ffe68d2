// Package suggest tests `fencerider policy suggest` with generated applications on real servers. A seed decides the ids, the
// form of jobs, decoy fields, the way of consuming, calls, common documents, names and follow-up jobs. It also adds periodic
// tasks, writes outside of jobs, a second kind of job, notes of handled ids and bursts, or leaves out all writes. Jobs can
// name their kinds, which have an order or a user in different places.
//
// The user names the key at once, or when the command asks for it. Jobs of one key must then never overlap.
//
// Workers repeat a write after a conflict, which those with threads meet while they are observed. Some take no unknown field.
// After the observation come a new kind of job, a known kind with its key in another place, and a job that outlasts the time limit.
//
// An application is observed on some targets. It then runs on other targets, once under the unedited suggestion and once
// directly, and both runs must store the same results. At last a run loses its lease. Each of its writes must be refused,
// unless the command has named the write's destination on standard error.
//
// Each application also draws a neighbour, which runs beside healthy jobs under `exec`: a job without a key, a private queue
// with acknowledgements, a task that acknowledges early, a hung run, a restart of the worker, or an outage of CouchDB. Each
// healthy job must run once and store what it stores directly. A late write may arrive only where the report says so.
//
//	make suggestions SEEDS=200
//	make suggestions SEED=17 SEEDS=1 RELEASE=v0.6.0
package suggest
