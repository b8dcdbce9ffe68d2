package harness

import (
	"testing"
	"time"
)

// WaitForEvent returns the next event with the given name, discarding any events before it. It
// fails the test after 30 s.
func WaitForEvent(t testing.TB, events <-chan map[string]any, name string) map[string]any {
	t.Helper()
	limit := time.After(30 * time.Second)
	for {
		select {
		case e, ok := <-events:
			if !ok {
				t.Fatalf("event stream ended before %s", name)
			}
			if e["event"] == name {
				return e
			}
		case <-limit:
			t.Fatalf("no event %s", name)
		}
	}
}

// Receive returns the next value from a channel, and fails the test if none arrives within 40 s.
// what describes the value in the failure message.
func Receive[T any](t testing.TB, what string, from <-chan T) T {
	t.Helper()
	select {
	case v := <-from:
		return v
	case <-time.After(40 * time.Second):
		t.Fatalf("not in time: %s", what)
		panic("unreachable")
	}
}

// FaultTimeout is how long a fault injection test waits for some work that it can disrupt. The
// timeout is generous because, at that point, the lease store may still be refusing requests and
// its clock may be jumping.
const FaultTimeout = 2 * time.Minute

// WaitForSignal waits up to [FaultTimeout] to receive from ch, and reports whether it did.
func WaitForSignal(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	case <-time.After(FaultTimeout):
		return false
	}
}
