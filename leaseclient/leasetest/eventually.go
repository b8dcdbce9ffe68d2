package leasetest

import (
	"testing"
	"time"
)

// Condition is a function that [Eventually] polls. The condition is met when the function returns
// true or a nil error.
type Condition interface{ func() bool | func() error }

// Eventually polls condition until it is met. If that takes more than a minute, which is long
// enough even on a busy machine, Eventually fails the test and reports the condition's last error.
func Eventually[C Condition](t testing.TB, what string, condition C) {
	t.Helper()
	EventuallyIn(t, time.Minute, what, condition)
}

// EventuallyIn is like [Eventually], but with a custom timeout. The polling interval increases over
// time, because each check may put load on several servers.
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
