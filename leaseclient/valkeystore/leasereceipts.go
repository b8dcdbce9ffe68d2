package valkeystore

import (
	"maps"
	"sync"
	"time"
)

// leaseReceipts has the record of each lease from its latest grant or renewal, as the script has packed it. The client
// sends that receipt back with a Begin or a release. The fast path compares it with the stored record, which costs less
// than validating the record. Without a receipt, or with an outdated one, the general script runs.
type leaseReceipts struct {
	mu  sync.Mutex
	all map[string]leaseReceipt
	// sweepAt is the size at which the receipts of expired leases are removed next.
	sweepAt int
}

type leaseReceipt struct {
	packed string
	// expiry is the boot time at which the lease expires.
	expiry time.Duration
}

// put replaces the receipt of a lease.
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

// get returns the receipt of a lease, or "".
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
