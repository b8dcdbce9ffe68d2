// Package starintel is a model of StarIntel's server and actors, and tests them together under random faults. Policies, settings
// and prefetch are read from deploy/starintel. The test adds its own addresses, and shortens the TTL and some pauses.
//
// # The model
//
// The model sends the requests that the real server sends at its commit 06163db:
//
//   - A start logs in by a cookie, creates the databases, writes the design documents, and recovers targets and pending events.
//     If one of these fails, the process exits with 0.
//   - Each of 14 consumers has its own connection and one thread. If one of them is lost, the process exits with 1.
//   - documents.ingest only creates a document, and documents.update replaces it. Both store a pending event, publish that event
//     without confirms on a connection of its own, and mark it as published.
//   - A failure is retried four times by a copy, and a 403 is quarantined at once. A target is retried without end.
//   - An acceptance names a made-up lease. One timer dispatches all targets, and a target's first error ends its schedule.
//
// An actor publishes results with confirms, and never consumes again after a broken connection.
// Two servers and two actors are processes under `fencerider exec`. Before each step they ask the test, which causes its faults there.
//
// # Where the model differs
//
// The model lacks the two faults of the manual's section "Restarting the server": it starts beside accepted targets, and each
// start sets a timer for every recurring one. It also retries a design document after a conflict with another replica.
// It has no HTTP API, no messages without an id, four design documents, and only the fields that policies and verdicts read.
// Its HTTP client has no timeout, where the real one gives up after 10 s.
// Its AMQP library announces other capabilities, and takes the broker's heartbeat where the real server has none.
//
// # Verdicts
//
// The documents keep a list of their writes, and a queue keeps all results, events and dispatches. These decide:
//
//	stale result     a document stored a result after one with a higher token
//	lost result      a result is in the queue, and its document has neither it nor a later one
//	ended lease      a write to an acceptance was sent after its job's lease had ended, and has arrived
//	missing event    an event is marked as published, and is not in the queue
//	pending event    an event is not marked when the system has come to rest
//	ended schedule   a target was never scheduled, or a running server has stopped dispatching it
//	failed start     a server has exited during its start
//
// The verdicts allow what the manual names as limits. The event of a superseded result may lack its mark, but must be in the queue.
// A start may fail while Valkey is down or slow, beside a superseded result, or beside the start of another replica. A later
// start must succeed.
//
// Each verdict has a test that demands it under a changed policy; for a failed start, that is the policy of v0.11.0. The test
// for a missing event runs v0.10.0, which has none of the rules for messages without confirms, so it cannot tell those rules apart.
// e2e/marks_test.go does that.
//
// The seed decides the order of the faults, and their steps. `make test-all SEED=7` runs another one, and so does this command,
// with the servers of CONTRIBUTING.md. Append -starintel.cluster for a Valkey Cluster of three primaries with 64 shards.
//
//	FENCERIDER_TEST_SEED=7 go test -count=1 -v -run WholeSystem ./e2e/starintel
package starintel
