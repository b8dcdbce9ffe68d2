package rabbit

import (
	"context"
	"time"

	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// watch enforces arrival bounds, times held deliveries and sends heartbeats until ctx ends.
func (c *conn) watch(ctx context.Context) {
	tick := time.NewTicker(watchEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		c.tick()
		if c.overdue() {
			c.cut(errUnconfirmed)
		}
		if c.heartbeat > 0 && c.clientWriter.idle() >= c.heartbeat/2 {
			_ = c.clientWriter.inject(0, wire.Heartbeat)
		}
		c.mu.Lock()
		quiet, leaving := time.Since(c.upWrote) >= c.upHeartbeat/2, c.presence.leaving
		c.mu.Unlock()
		if leaving {
			c.enqueueTask(func(chan<- outbound) { c.leave() })
		}
		if quiet {
			select {
			case c.urgent <- wire.Heartbeat:
			default:
			}
		}
	}
}

// excused reports whether the broker may take longer than the arrival bound: it has blocked the
// connection, or still reads the frames that waited while it was blocked. The connection's lock is
// held.
func (c *conn) excused() bool { return c.blocked || time.Since(c.freed) < afterBlock }

// overdue reports whether an accepted message has been waiting in the queue or for
// its confirm for longer than it may.
func (c *conn) overdue() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.excused() {
		return false
	}
	return c.session.Oldest(func(m *session.Message) bool { return m.Accepted.Late() })
}
