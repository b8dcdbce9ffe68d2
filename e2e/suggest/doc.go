// Package suggest tests `fencerider policy suggest` with generated applications on real servers.
//
// A seed determines an application's IDs, job format, decoy fields, consumer style, calls, shared
// documents, names and follow-up jobs. The seed can also add periodic tasks, writes outside jobs, a
// second kind of job, records of processed IDs, and bursts, or it can leave out all writes. Jobs
// can declare their kind, and different kinds can carry an order ID or a user ID in different
// places.
//
// The simulated user specifies the key field either up front or when the command asks for it. Jobs
// with the same key must then never overlap.
//
// Workers retry a write after a conflict, and multithreaded workers do run into conflicts while the
// command observes them. Some workers don't tolerate unknown fields. After the observation, the
// test sends a new kind of job, a known kind with its key in a different place, and a job that
// exceeds the timeout.
//
// An application is first observed on one set of keys. It then runs on other keys, once under the
// unedited suggested policy and once without a sidecar, and must store the same results both times.
// Finally, an attempt loses its lease. Each of that attempt's writes must be refused, unless the
// command warned about the write's destination on standard error.
//
// Each application also gets one random disturbance, which runs alongside healthy jobs under
// `exec`: a job without a key, a private queue with acknowledgements, a task that acknowledges
// early, a hung attempt, a worker restart, or a CouchDB outage. Each healthy job must run exactly
// once, and store the same result as without a sidecar. A late write may arrive only where the
// command's report says that it can.
//
//	make suggestions SEEDS=200
//	make suggestions SEED=17 SEEDS=1 RELEASE=v0.6.0
package suggest
