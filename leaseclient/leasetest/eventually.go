package leasetest

import (
	"testing"
	"time"
)

// Eventually repeats met until it returns true. It fails the test after a minute, which is enough on a
// busy machine, too.
func Eventually(t testing.TB, what string, met func() bool) {
	t.Helper()
	EventuallyIn(t, time.Minute, what, met)
}

// EventuallyIn is [Eventually] with a limit of its own. The pauses grow with the wait, since a check may
// keep several servers busy.
func EventuallyIn(t testing.TB, limit time.Duration, what string, met func() bool) {
	t.Helper()
	for start := time.Now(); !met(); <-time.After(min(2*time.Millisecond+time.Since(start)/4, 200*time.Millisecond)) {
		if time.Since(start) > limit {
			t.Fatalf("not within %v: %s", limit, what)
		}
	}
}
