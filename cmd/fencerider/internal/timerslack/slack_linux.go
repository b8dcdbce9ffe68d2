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

// inherited is the timer slack, in nanoseconds, that this process had before [Loosen]. It is zero
// if Loosen hasn't changed the slack.
var inherited atomic.Int64

// Loosen raises the timer slack of every thread in this process to [Slack], unless it is already at
// least that high. It has no effect in a binary that uses cgo, where Go can't run a system call on
// all threads.
func Loosen() {
	before, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err != nil || before == 0 || before >= int(Slack) { // Zero means a real-time process, which has no slack.
		return
	}
	if !canQueueSignals() {
		return
	}
	if _, _, errno := syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(Slack), 0); errno == 0 {
		inherited.Store(int64(before))
	}
}

// canQueueSignals reports whether the user's limit on pending signals leaves room for one signal
// per thread. syscall.AllThreadsSyscall signals every thread, and hangs forever if the kernel
// refuses to queue one of those signals.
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

// RestoreThread undoes [Loosen] for the calling thread, so that child processes started from the
// thread don't inherit the raised timer slack. The caller must have called runtime.LockOSThread.
func RestoreThread() error {
	before := inherited.Load()
	if before == 0 {
		return nil
	}
	return unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(before), 0, 0, 0)
}
