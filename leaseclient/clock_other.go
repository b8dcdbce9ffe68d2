//go:build !linux || portable

package leaseclient

import "time"

var processStart = time.Now()

// SystemClock returns a [Clock] based on Go's monotonic clock. Whether it includes time spent
// suspended depends on the platform. Only Linux is supported in production.
func SystemClock() Clock { return portableClock{} }

// portableClock measures the time since the start of the process.
type portableClock struct{}

// Boot implements [Clock].
func (portableClock) Boot() time.Duration { return time.Since(processStart) }
