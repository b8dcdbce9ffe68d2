package leasetest

import (
	"sync"
	"time"
)

// Clock is a boot clock that follows the time of a synctest bubble and can leap,
// as a machine's does while it is suspended. The zero value is ready to use.
type Clock struct {
	mu        sync.Mutex
	start     time.Time
	suspended time.Duration
}

// Boot implements leaseclient.Clock.
func (c *Clock) Boot() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.start.IsZero() {
		c.start = time.Now()
	}
	return time.Since(c.start) + c.suspended + time.Hour
}

// Suspend simulates a suspend of the machine: the boot clock advances by d, and
// timers do not.
func (c *Clock) Suspend(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.suspended += d
}
