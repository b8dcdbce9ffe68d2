// Package bubble runs a test in virtual time, also under the race detector. It is for the tests of
// this module; other programs must not import it.
package bubble

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
)

// Test is [synctest.Test], on one processor if the race detector is on.
//
// In Go 1.26, all timers of a bubble share one state of the detector, and a timer that is already due
// fires on the thread that uses it. Two such timers on two processors corrupt that state, and the test
// binary crashes (https://go.dev/issue/78156). The detector finds races on one processor, too, since
// it looks for missing synchronization. Without the detector, the test has every processor.
func Test(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	if raceDetector {
		enter()
		defer leave()
	}
	synctest.Test(t, test) //nolint:forbidigo // the one call, which all tests share
}

// running counts the bubbles of parallel tests, so that the last of them restores the processors.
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
