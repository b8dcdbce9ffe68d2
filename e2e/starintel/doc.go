// Package starintel models StarIntel's server and actors, and tests them together under random
// faults. The policies, settings and prefetch counts are read from deploy/starintel. The test
// substitutes its own addresses, and shortens the lease TTL and some delays.
//
// In this package, a "target" is StarIntel's own term for a document that describes something for
// an actor to scan.
//
// # The model
//
// The model sends the same requests as the real server at its commit 06163db:
//
//   - On startup, the server logs in with a session cookie, creates the databases, writes the
//     design documents, and recovers targets and pending events. If any of these steps fails, the
//     process exits with status 0.
//   - Each of the 14 consumers has its own connection and one thread. If any consumer is lost, the
//     process exits with status 1.
//   - A message on documents.ingest only creates a document, and a message on documents.update
//     replaces one. Both handlers store a pending event, publish that event without confirms on a
//     separate connection, and mark it as published.
//   - A failed message is retried four times by publishing a copy, except that a 403 quarantines it
//     immediately. A target is retried indefinitely.
//   - The document that records a target's acceptance contains a made-up lease ID. A single timer
//     dispatches all targets, and the first error for a target stops that target's schedule.
//
// An actor publishes its results with confirms, and never resumes consuming after its connection
// breaks.
//
// Two servers and two actors run as processes under `fencerider exec`. They call back to the test
// before each step, which is where the test injects its faults.
//
// # Where the model differs
//
//   - It doesn't have the two bugs described in docs/starintel.md#restart-the-server. It
//     can start while accepted targets exist, and each start sets a timer for every recurring
//     target.
//   - It retries writing a design document after a conflict with another replica.
//   - It has no HTTP API, no messages without an ID, just four design documents, and only the
//     fields that the policies and checks read.
//   - Its HTTP client has no timeout, whereas the real client gives up after 10 s.
//   - Its AMQP library announces different capabilities, and accepts the broker's heartbeat
//     interval, whereas the real server uses no heartbeats.
//
// # Violations
//
// Each document keeps a list of its writes, and a queue collects all results, events and
// dispatches. From those records, the test detects these violations:
//
//	stale result     a document stored a result after another result with a higher token
//	lost result      a result is in the queue, but its document has neither it nor a later result
//	ended lease      a write to an acceptance document was sent after its job's lease was gone,
//	                 and still arrived
//	missing event    an event is marked as published, but isn't in the queue
//	pending event    an event still isn't marked as published once the system is idle
//	ended schedule   a target was never scheduled, or a running server has stopped dispatching it
//	failed start     a server exited during startup
//
// The checks tolerate the limitations that the manual documents. The event of a superseded result
// may be left unmarked, but must be in the queue. Startup may fail while Valkey is down or slow,
// because of a superseded result, or while another replica is starting. A later start must then
// succeed.
//
// For each kind of violation, a test provokes it with a modified policy, to show that the check
// works. The test for a failed start uses the policy of v0.11.0. The test for a missing event runs
// v0.10.0, which has none of the protections for messages published without confirms, so that test
// can't tell those protections apart. e2e/marks_test.go tests them individually.
//
// The seed determines the order of the faults and the steps at which they occur. To try another
// seed, run `make test-all SEED=7`, or start the test servers as described in CONTRIBUTING.md and
// run the command below. Append -starintel.cluster to use a Valkey Cluster of three primaries with
// 64 shards.
//
//	FENCERIDER_TEST_SEED=7 go test -count=1 -v -run WholeSystem ./e2e/starintel
package starintel
