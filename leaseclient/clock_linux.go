//go:build !portable

package leaseclient

import (
	"fmt"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// SystemClock returns a [Clock] that measures this machine's uptime, including time spent
// suspended.
func SystemClock() Clock { return bootClock{} }

// bootClock is a [Clock] that reads CLOCK_BOOTTIME. Go's monotonic clock isn't suitable, because it
// uses CLOCK_MONOTONIC, which stops while the machine is suspended.
type bootClock struct{}

// Boot implements [Clock].
func (bootClock) Boot() time.Duration {
	var ts unix.Timespec
	// Use a raw system call. unix.ClockGettime would notify the Go scheduler that the call may
	// block, which costs more than reading the clock.
	_, _, err := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&ts)), 0)
	if err != 0 {
		// CLOCK_BOOTTIME has been available since Linux 2.6.39. Lease expiry can't be measured
		// without it, so it is unsafe to continue.
		panic(fmt.Sprintf("read CLOCK_BOOTTIME: %v", err))
	}
	return time.Duration(ts.Nano())
}
