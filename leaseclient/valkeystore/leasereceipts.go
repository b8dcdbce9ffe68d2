package valkeystore

import (
	"maps"
	"sync"
	"time"
)

// leaseReceipts caches a receipt for each lease: the packed lease record that the script returned
// for the latest grant or renewal. The client sends the receipt back with each Begin or release.
// The script's fast path then only has to compare it with the stored record, which is cheaper than
// validating that record. If the receipt is missing or outdated, the slower general script runs
// instead.
type leaseReceipts struct {
	mu  sync.Mutex
	all map[string]leaseReceipt
	// sweepAt is the map size that triggers the next cleanup of receipts for expired leases.
	sweepAt int
}

type leaseReceipt struct {
	packed string
	// expiry is when the lease expires, on the local boot clock.
	expiry time.Duration
}

// put stores the receipt for a lease, replacing any earlier receipt.
func (r *leaseReceipts) put(leaseID string, receipt leaseReceipt, now time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.all == nil {
		r.all = make(map[string]leaseReceipt)
	}
	if len(r.all) >= r.sweepAt {
		maps.DeleteFunc(r.all, func(_ string, old leaseReceipt) bool { return old.expiry <= now })
		r.sweepAt = 2 * len(r.all)
	}
	r.all[leaseID] = receipt
}

// get returns the cached receipt for a lease, or "" if there is none.
func (r *leaseReceipts) get(leaseID string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.all[leaseID].packed
}

// forget removes the receipt of a lease that has ended.
func (r *leaseReceipts) forget(leaseID string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.all, leaseID)
}
