// Package bubble runs tests in virtual time with [testing/synctest], and works around a crash that
// occurs under the race detector. It is only for this module's tests. Other programs must not
// import it.
package bubble

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
)

// Test calls [synctest.Test]. If the race detector is enabled, it sets GOMAXPROCS to 1 for the
// duration of the test.
//
// This works around https://go.dev/issue/78156. In Go 1.26, all timers in a synctest bubble share
// one race detector context, and a timer that is already due fires on the thread that uses it. If
// two such timers fire in parallel, they corrupt that context and crash the test binary. The
// detector still finds races with GOMAXPROCS=1, because it looks for missing synchronization rather
// than for simultaneous accesses.
func Test(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	if raceDetector {
		enter()
		defer leave()
	}
	synctest.Test(t, test) //nolint:forbidigo // All other tests must call synctest.Test through this wrapper.
}

// running counts the tests that are currently inside [Test], so that the last test to finish can
// restore GOMAXPROCS.
var running struct {
	sync.Mutex
	bubbles          int
	processorsBefore int
}

func enter() {
	running.Lock()
	defer running.Unlock()
	if running.bubbles == 0 {
		running.processorsBefore = runtime.GOMAXPROCS(1)
	}
	running.bubbles++
}

func leave() {
	running.Lock()
	defer running.Unlock()
	running.bubbles--
	if running.bubbles == 0 {
		runtime.GOMAXPROCS(running.processorsBefore)
	}
}
