package retry

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestBackoffDoublesUpToItsLimit(t *testing.T) {
	b := Backoff{First: time.Second, Max: 5 * time.Second}
	seen := map[time.Duration]bool{}
	for range 100 {
		for _, step := range []time.Duration{time.Second, 2 * time.Second, 4 * time.Second, b.Max, b.Max} {
			d := b.Next()
			if seen[d] = true; d < step*3/4 || d > step {
				t.Fatalf("a pause of %v at the step %v", d, step)
			}
		}
		b.Reset()
	}
	if len(seen) < 400 {
		t.Errorf("only %d of 500 pauses differ", len(seen))
	}
}

func TestSleepEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		if ok := Sleep(ctx, 0); !ok || time.Since(start) != time.Millisecond {
			t.Errorf("the shortest sleep: %v after %v", ok, time.Since(start))
		}
		if ok := Sleep(ctx, time.Hour); ok || time.Since(start) != time.Second {
			t.Errorf("a long sleep: %v after %v", ok, time.Since(start))
		}
	})
}
