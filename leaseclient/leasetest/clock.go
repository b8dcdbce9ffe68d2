package leasetest

import (
	"sync"
	"time"
)

// Clock is a fake boot clock for tests. It follows the virtual time of a synctest bubble, and can
// also jump forward, as a real boot clock does when the machine is suspended. The zero value is
// ready to use.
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

// Suspend simulates suspending the machine for d. The boot clock advances by d, but Go's timers
// don't.
func (c *Clock) Suspend(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.suspended += d
}
