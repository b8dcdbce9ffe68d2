// Package compare is a differential test of workers with and without sidecars. It runs the same
// jobs twice on real servers, once directly and once through sidecars with the default timeouts,
// and compares the outcomes. A seed determines the queue, the workers, the jobs and the faults.
//
//	make compare SEEDS=200
//	make compare SEED=17 SEEDS=1 RELEASE=v0.6.0
//
// # What is checked
//
// Each attempt at a job sends emails, a side effect that no sidecar can fence. Every job must have
// the same number of attempts, emails, results and dead-lettered messages with sidecars as without.
// A job may have one extra attempt, with its emails and its result, in these cases:
//
//   - Its lease is revoked.
//   - A Valkey outage lasts longer than a write waits for Valkey.
//   - Without sidecars, a fault causes the job to be dropped. If the job is dropped only because
//     its worker acknowledges it after the error, the extra attempt is required.
//   - Its worker rejects it during a CouchDB outage. The extra attempt is then required, and the
//     job isn't dead-lettered.
//
// An attempt whose lease was revoked must not store a result, and jobs with the same key must start
// in delivery order. If no fault is injected, a first attempt may be marked as redelivered only if
// it is also marked that way without sidecars.
//
// For half of the seeds, the worker sends its lease ID with each write. The result of an attempt
// that has lost its connection must then never arrive after the result of a later attempt.
//
// Every third seed adds a scenario with a single active consumer. Jobs with the same key must start
// in publish order: in bursts, while a worker shuts down gracefully, and while Valkey restarts or
// fails over for 12 s. A job whose delivery races with the worker's basic.cancel is exempt.
//
// Every second seed adds a pipeline. Its workers keep their state in an unfenced store, and skip
// any job that an earlier attempt has started. They variously consume, block their connection,
// poll, or cancel their consumer after each job. Each job publishes a result and a follow-up job of
// another kind with the same body. The first job either runs for a long time or has its lease
// revoked. Every message that arrives without sidecars must also arrive with them.
//
// Every fourth seed adds an outbox. During a Valkey outage, its worker publishes an event without
// publisher confirms, and then marks the event as published in CouchDB. An event that has been
// marked must arrive.
//
// Every third seed also pauses a sidecar for 8 to 20 s while its jobs publish without confirms and
// acknowledge. Every message must arrive, at the cost of at most one extra attempt.
//
// # Client libraries
//
// Every odd seed adds a shop scenario, in which a worker that uses one of our client libraries
// ships orders under `fencerider exec`. If RELEASE is set, the libraries come from that release
// too.
//
// Most shops use Celery, in each installed version. The task returns at once if its order has
// already been shipped. Otherwise it may write a document, marks the order as shipped in SQLite,
// and publishes an unfenced subtask, with or without confirms. Either the task or its base class
// commits the SQLite transaction. Workers for the other libraries send a fenced document and a
// fenced message in every attempt, and then mark the order as shipped in the test's memory.
//
// Some attempts pause before one of these steps until the fault has started, or until it is over.
// The fault is a short or long Valkey outage, a paused sidecar, a reconnect, a revocation, or
// `quit` with a long grace period. The test checks that:
//
//   - Every document, message and shipment that arrives without a sidecar also arrives with one.
//   - No healthy attempt is interrupted or repeated. A fault that causes leases to be lost may
//     interrupt one attempt of each job that it affects.
//   - A stale attempt (one that has lost its lease) ships and publishes nothing once its library
//     has had time to learn of the loss.
//
// There are four exceptions, and librarycheck_test.go names the section of the manual that
// documents each of them. A subtask can be missing if its attempt was interrupted after the SQLite
// commit. It can also be missing if it was published without a confirm to a paused sidecar. It can
// arrive once per attempt. Finally, it can arrive up to three times if its connection broke before
// the confirm.
//
// Faults last a fixed time, so the shop scenario needs a machine on which a library learns of a
// lost lease within about 9 s. The scenario doesn't check the last acknowledgements after `quit`,
// because Celery 5.2 can drop them during shutdown.
//
// # Waves
//
// Jobs are published in waves, with one fault per wave. The first jobs of a wave pause before their
// write or their acknowledgement until the fault has started, so that it is sure to hit them. The
// remaining jobs follow. The next wave starts once RabbitMQ has received every job's
// acknowledgement. The counts therefore don't depend on the speed of the machine, unless it takes 3
// s to complete its calls after a 12 s outage.
//
// Faults in CouchDB, RabbitMQ and the worker are injected both with and without sidecars.
// Revocations, and faults in Valkey and the registry, apply only to the run with sidecars. Each
// seed has its own Valkey server. CouchDB and RabbitMQ are shared, so their faults are simulated by
// proxies.
package compare
