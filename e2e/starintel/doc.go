// Package starintel is a model of StarIntel's server and actors, and tests them together under the shipped policies and random
// faults. The real server has not run.
//
// # The model
//
// The server stores each result with a pending event, publishes that event without confirms on a connection of its own, and marks
// it as published. It retries a failure four times by a copy, and quarantines a 403 at once. For a target it takes a lease from its
// own service, stores an acceptance, dispatches the target, and stores the scheduler's state. Timers repeat that.
// An actor publishes results with confirms, and never consumes again after a broken connection.
//
// Two servers and two actors are processes under `fencerider exec`. Before each step they ask the test, which causes its faults there.
//
// # Verdicts
//
// The documents keep a list of their writes, and queues keep all results, events and dispatches. These decide:
//
//	stale result            a document stored a result after one with a higher token
//	ended lease             an acceptance, a dispatch or a state was sent after its lease had ended, and has arrived
//	missing event           an event is marked as published, and is not in the queue
//	lost result             a result is in the queue, and its document has neither it nor a later one
//
// Each verdict has a test that turns its protection off, and demands that verdict. The seed decides the order of the faults,
// and whom they hit. `make test-all SEED=7` runs another one, and so does this command, with the servers of CONTRIBUTING.md:
//
//	FENCERIDER_TEST_SEED=7 go test -count=1 -v -run WholeSystem ./e2e/starintel
package starintel
