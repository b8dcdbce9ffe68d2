package proxy

import (
	"sync"
	"time"

	"github.com/starintel/fencerider/proxy/control"
)

// Call durations are kept for one minute, in a sliding window of six 10-second slots.
const callSlots, callSlotDuration = 6, 10 * time.Second

// CallTimes tracks the latency of recent calls to each server, including the sidecar's own
// readiness checks. The zero value is ready to use, and it is safe for concurrent use.
type CallTimes struct {
	mu     sync.Mutex
	starts [callSlots]time.Time // Start time of each slot, newest first.
	slots  [callSlots]map[string]control.CallStats
}

// Add records the duration of a completed call. server is the name of the server's readiness check,
// such as "couchdb".
func (c *CallTimes) Add(server string, took time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.starts[0]) >= callSlotDuration {
		copy(c.slots[1:], c.slots[:])
		copy(c.starts[1:], c.starts[:])
		c.starts[0], c.slots[0] = time.Now(), map[string]control.CallStats{}
	}
	all, ms := c.slots[0], float64(took.Microseconds())/1000
	all[server] = mergeCalls(all[server], control.CallStats{Count: 1, MeanMS: ms, SlowestMS: ms})
}

func (c *CallTimes) lastMinute() map[string]control.CallStats {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := map[string]control.CallStats{}
	for i, slot := range c.slots {
		for server, calls := range slot {
			if time.Since(c.starts[i]) < callSlots*callSlotDuration {
				all[server] = mergeCalls(all[server], calls)
			}
		}
	}
	return all
}

func mergeCalls(a, b control.CallStats) control.CallStats {
	n, total := a.Count+b.Count, a.MeanMS*float64(a.Count)+b.MeanMS*float64(b.Count)
	return control.CallStats{Count: n, MeanMS: total / float64(n), SlowestMS: max(a.SlowestMS, b.SlowestMS)}
}
