//go:build !portable

package timerslack

import (
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// inherited is the slack of this process before [Loosen], in nanoseconds; zero if nothing has changed.
var inherited atomic.Int64

// Loosen gives every thread of this process [Slack], unless it has more. A binary with cgo cannot reach all threads, and stays
// as it is.
func Loosen() {
	before, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err != nil || before == 0 || before >= int(Slack) { // a real-time process has no slack
		return
	}
	if !canQueueSignals() {
		return
	}
	if _, _, errno := syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(Slack), 0); errno == 0 {
		inherited.Store(int64(before))
	}
}

// canQueueSignals reports whether this user can queue a signal for each thread. Go reaches all threads by a signal, and waits
// for ever if the kernel refuses one.
func canQueueSignals() bool {
	const mostThreads = 256
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return false
	}
	_, line, _ := strings.Cut(string(status), "\nSigQ:")
	var queued, limit uint64
	_, err = fmt.Sscanf(line, "%d/%d", &queued, &limit)
	return err == nil && queued+mostThreads <= limit
}

// RestoreThread undoes [Loosen] for the calling thread, so that a process that it starts inherits no slack. The caller must be
// locked to its thread.
func RestoreThread() error {
	before := inherited.Load()
	if before == 0 {
		return nil
	}
	return unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(before), 0, 0, 0)
}
