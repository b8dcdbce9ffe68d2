package harness_test

import (
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/starintel/fencerider/e2e/harness"
)

// fakeTest behaves like testing.T, without failing the test that uses it.
type fakeTest struct {
	testing.TB
	failed atomic.Bool
}

func (e *fakeTest) FailNow() {
	e.failed.Store(true)
	runtime.Goexit()
}

func TestFatalInGoroutineStopsTheTest(t *testing.T) {
	t.Parallel()
	for name, body := range map[string]func(inner *fakeTest){
		"group": func(inner *fakeTest) {
			g := harness.NewGroup(inner)
			g.Go(func() { <-g.Ctx.Done() })
			g.Go(inner.FailNow)
			g.Wait()
		},
		"meanwhile": func(inner *fakeTest) {
			harness.Async(inner, func() int { inner.FailNow(); return 1 })()
		},
	} {
		inner := &fakeTest{TB: t}
		over := make(chan struct{})
		go func() {
			defer close(over)
			body(inner)
			t.Errorf("%s: the test goes on", name)
		}()
		select {
		case <-over:
		case <-time.After(20 * time.Second):
			t.Fatalf("%s: the test does not end", name)
		}
		if !inner.failed.Load() {
			t.Errorf("%s: the test has not failed", name)
		}
	}
}
