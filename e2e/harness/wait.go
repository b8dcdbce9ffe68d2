package harness

import (
	"testing"
	"time"
)

// WaitForEvent reads events up to the first one with the given name, and returns that one.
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

// Receive waits for a value from a channel, and fails the test when none comes in time.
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

// FaultTimeout is how long a fault waits for work that it can disturb. When a fault begins, the lease
// store may be closed and its clock may jump.
const FaultTimeout = 2 * time.Minute

// WaitForSignal waits for a signal, at most for patience.
func WaitForSignal(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	case <-time.After(FaultTimeout):
		return false
	}
}
