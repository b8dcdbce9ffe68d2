package valkeystore

import (
	"maps"
	"sync"
	"time"
)

// leaseSet has leases of this process, each with the boot time before which it does not expire.
// A restarted server may have forgotten that a brief lease has ended. The registry has not
// seen that end, so the holder is the only one who knows.
type leaseSet struct {
	mu       sync.Mutex
	expiries map[string]time.Duration
	// sweepAt is the size at which expired leases are removed next.
	sweepAt int
}

// add notes a lease that was granted.
func (h *leaseSet) add(leaseID string, end, now time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.expiries == nil {
		h.expiries = make(map[string]time.Duration)
	}
	if len(h.expiries) >= h.sweepAt {
		maps.DeleteFunc(h.expiries, func(_ string, end time.Duration) bool { return end <= now })
		h.sweepAt = 2 * len(h.expiries)
	}
	h.expiries[leaseID] = end
}

// extend records a renewal. A lease that may have expired before the reply arrived stays expired.
func (h *leaseSet) extend(leaseID string, end, now time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if old := h.expiries[leaseID]; now < old {
		h.expiries[leaseID] = max(old, end)
	}
}

// take removes a lease before its release is sent. first is false if the lease may have ended
// earlier. The caller calls giveBack to restore the lease if the release changed nothing.
func (h *leaseSet) take(leaseID string, now time.Duration) (first bool, restore func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	end, held := h.expiries[leaseID]
	delete(h.expiries, leaseID)
	return now < end, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		if held {
			h.expiries[leaseID] = end
		}
	}
}

// contains reports whether this process holds a lease at a boot time.
func (h *leaseSet) contains(leaseID string, now time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return now < h.expiries[leaseID]
}
