package leasetest

import (
	"testing"
	"time"
)

// Condition is met when it returns true, or no error.
type Condition interface{ func() bool | func() error }

// Eventually repeats a condition until it is met. It fails the test after a minute, which is enough on a
// busy machine, too. The failure has the condition's last error.
func Eventually[C Condition](t testing.TB, what string, condition C) {
	t.Helper()
	EventuallyIn(t, time.Minute, what, condition)
}

// EventuallyIn is [Eventually] with a limit of its own. The pauses grow with the wait, since a check may
// keep several servers busy.
func EventuallyIn[C Condition](t testing.TB, limit time.Duration, what string, condition C) {
	t.Helper()
	for start := time.Now(); ; <-time.After(min(2*time.Millisecond+time.Since(start)/4, 200*time.Millisecond)) {
		met, reason := check(condition)
		if met {
			return
		}
		if time.Since(start) > limit {
			t.Fatalf("not within %v: %s%s", limit, what, reason)
		}
	}
}

func check[C Condition](condition C) (met bool, reason string) {
	switch f := any(condition).(type) {
	case func() bool:
		return f(), ""
	case func() error:
		if err := f(); err != nil {
			return false, ": " + err.Error()
		}
	}
	return true, ""
}
