//go:build !portable

package leaseclient

import (
	"fmt"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// SystemClock returns the boot clock of this machine.
func SystemClock() Clock { return bootClock{} }

// bootClock reads CLOCK_BOOTTIME. Go's own monotonic clock is CLOCK_MONOTONIC,
// which stands still while the machine is suspended.
type bootClock struct{}

// Boot implements [Clock].
func (bootClock) Boot() time.Duration {
	var ts unix.Timespec
	// unix.ClockGettime would tell the scheduler that the call may block, which costs more than the call.
	_, _, err := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&ts)), 0)
	if err != 0 {
		// CLOCK_BOOTTIME exists since Linux 2.6.39. Without it the expiry of a
		// lease cannot be measured, so it is unsafe to continue.
		panic(fmt.Sprintf("read CLOCK_BOOTTIME: %v", err))
	}
	return time.Duration(ts.Nano())
}
