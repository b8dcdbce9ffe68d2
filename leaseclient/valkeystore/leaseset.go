package valkeystore

import (
	"maps"
	"sync"
	"time"
)

// leaseSet is an in-memory set of lease IDs, each with an expiry time on the local boot clock. The
// store uses these sets to remember which leases this process holds or has released. That matters
// after a restart, when Valkey may have lost the release of a per-job lease. Such releases aren't
// recorded in the registry, so only the holder knows about them.
type leaseSet struct {
	mu       sync.Mutex
	expiries map[string]time.Duration
	// sweepAt is the map size that triggers the next cleanup of expired leases.
	sweepAt int
}

// add inserts a lease that expires at boot clock time end.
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

// extend moves a lease's expiry forward to end after a renewal. If the lease's previous expiry has
// already passed, the lease stays expired.
func (h *leaseSet) extend(leaseID string, end, now time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if old := h.expiries[leaseID]; now < old {
		h.expiries[leaseID] = max(old, end)
	}
}

// take removes a lease from the set before its release is sent. first is true if the lease was in
// the set and hadn't expired, so it can't have been released or have expired before. If the release
// turns out to have had no effect, the caller calls restore to put the lease back.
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

// contains reports whether the lease is in the set and hasn't expired at boot clock time now.
func (h *leaseSet) contains(leaseID string, now time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return now < h.expiries[leaseID]
}
