// Package compare runs the same jobs twice on real servers: directly, and through sidecars with the default time limits.
// A seed decides the queue, the workers, the jobs and the faults.
//
//	make compare SEEDS=200
//	make compare SEED=17 SEEDS=1 RELEASE=v0.6.0
//
// # The rule
//
// Each run sends mails, which no sidecar can fence. For each job, the runs, mails, results and dead letters through the
// sidecars equal the direct ones. A job may have one more run, with its mails and its result, if
//
//   - its lease is revoked;
//   - an outage of Valkey lasts longer than a write waits;
//   - the direct way loses the job to a fault. If its worker merely acknowledges after the error, that run is required; or
//   - its worker rejects it in an outage of CouchDB. That run is required, and takes the place of the dead letter.
//
// A revoked run stores no result, and the jobs of a target start in the order of their delivery. In a wave without
// a fault, a first run has the flag redelivered only if it has that flag directly.
//
// In half of the seeds, the worker names its lease. The result of a run that has lost its connection then never follows a later run's.
//
// Every third seed has a second scenario, with a single active consumer. There the jobs of a target start in the order of
// their publishing: in bursts, while a worker stops gracefully, and while Valkey restarts or fails over for 12 s.
// A job whose delivery crosses the worker's basic.cancel has no place in that order.
//
// Every second seed also has a pipeline. Its workers keep their state outside the fence, and skip a job that a run has begun.
// They consume, block their connection, poll, or cancel after each job. Each job sends a result, and a job of another kind with
// the same body. The first job runs long, or is revoked. Each message that arrives directly must arrive through the sidecars.
//
// Every fourth seed also has an outbox. Its worker publishes an event without a confirm during an outage of Valkey, and marks the
// event as published in CouchDB. The marked event must arrive.
//
// Every third seed also pauses a sidecar for 8 to 20 s, while its jobs publish without confirms and acknowledge. Each message
// must arrive, at the cost of at most one more run.
//
// # The libraries
//
// Every odd seed also has a shop: a worker with a library, under `fencerider exec`. RELEASE takes that release's libraries, too.
// Most shops use Celery, in each version that is installed. Its task returns if its order is shipped. Otherwise it may write a document, ships
// the order in SQLite, and sends a subtask that no rule fences, with or without confirms. The task or its base class commits.
// The workers of the other libraries send a fenced document and message in every run, and then ship the order in the test's memory.
//
// Some runs stop before one of these steps until the fault has begun, or until its end. The fault is a short or a long outage of Valkey,
// a stalled sidecar, a reconnect, a revocation, or `quit` with a long grace. The rule is:
//
//   - Each document, message and shipment that arrives directly arrives through the sidecar.
//   - No healthy run is cancelled or repeated. A fault that ends leases may cancel one run of each job that it meets.
//   - A lost run ships and sends nothing once its library has had the time to hear of the loss.
//
// The three exceptions are sentences of docs/celery.md, which librarycheck_test.go quotes. A subtask can be missing if its run was stopped
// behind its commit, or if it went to a stalled sidecar without a confirm. And it can arrive once for each run.
//
// A fault lasts for a fixed time, so a shop needs a machine on which a library hears of a loss within about 9 s.
// A shop does not check the last acknowledgements after `quit`, since Celery 5.2 can drop them at a shutdown.
//
// # Waves
//
// The counts do not depend on the speed of the machine, unless it needs 3 s for its calls after an outage of 12 s.
// Jobs come in waves, each with one fault. The first jobs of a wave
// are struck: they stop before their write or before their acknowledgement, until the fault has begun. The other jobs
// follow them. The next wave begins when RabbitMQ has the acknowledgement of every job.
//
// Faults of CouchDB, RabbitMQ and the worker strike both sides. Faults of Valkey and the registry, and revocations, strike
// only the sidecars. Each seed has its own Valkey. CouchDB and RabbitMQ are shared, so relays produce their faults.
package compare
