package roster

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/leaseclient"
)

const (
	// waitTimeout is how long after its last failed acquire request the sidecar still counts as
	// waiting for a lock. An active waiter retries at least once a second.
	waitTimeout = 3 * time.Second
	// fixedWaitTimeout replaces waitTimeout for the fixed key, whose lease is requested only every
	// five to seven seconds.
	fixedWaitTimeout = 10 * time.Second
	// maxWaits limits how many lock waits are tracked.
	maxWaits = 10_000
)

// Wait describes a lock that the sidecar is repeatedly trying to acquire while someone else holds
// it.
type Wait struct {
	Identity  leaseclient.Identity `json:"lock_identity"`
	Principal string               `json:"-"`
	// Fixed is set if the lock is the sidecar's fixed key. Waiting for that lock is normal for a
	// standby.
	Fixed bool  `json:"fixed_target"`
	AgeMS int64 `json:"age_ms"`
}

// Waits tracks which locks a sidecar is waiting for, by observing the store's replies to acquire
// requests. This covers requests for jobs, writes, the fixed key and the lease API. A requeued job
// continues its earlier wait instead of starting a new one. Waits is safe for concurrent use.
type Waits struct {
	// Fixed is the lock identity of the sidecar's fixed key.
	Fixed leaseclient.Identity
	// OwnPrincipal is the principal that acquires leases for the sidecar's jobs.
	//
	// JobWait, if set, returns how long the oldest job for a lock has been waiting. It is needed
	// because a job requests its lease only while the worker has free capacity, so lease conflicts
	// alone would understate the wait.
	OwnPrincipal string
	JobWait      func(leaseclient.Identity) time.Duration

	mu sync.Mutex
	// refused holds the lease conflicts seen for each wait. AgeMS is always zero in the map's keys.
	refused map[Wait]conflicts
}

// conflicts summarizes the acquire requests for one lock that were refused because someone else
// held it.
type conflicts struct {
	first, expires time.Time
	repeated       bool
}

// Record updates the waits with the result of an acquire request. A conflict starts or extends a
// wait, and a success removes it.
func (w *Waits) Record(r leaseclient.AcquireRequest, err error) {
	key, now := Wait{Identity: r.Identity, Principal: r.Owner.PrincipalID, Fixed: r.Identity == w.Fixed}, time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	if err == nil {
		delete(w.refused, key)
	}
	c, known := w.refused[key]
	if leaseclient.CodeOf(err) != leaseclient.CodeConflict || !known && len(w.refused) >= maxWaits {
		return
	}
	c.repeated = now.Before(c.expires)
	if !c.repeated {
		c.first = now
	}
	c.expires = now.Add(waitTimeout)
	if key.Fixed {
		c.expires = now.Add(fixedWaitTimeout)
	}
	if w.refused == nil {
		w.refused = map[Wait]conflicts{}
	}
	w.refused[key] = c
}

// RecordConflict records that someone else holds the lock that a job needs. It is for jobs that
// aren't requesting their lease because the worker is at capacity.
func (w *Waits) RecordConflict(id leaseclient.Identity) {
	r := leaseclient.AcquireRequest{Identity: id, Owner: leaseclient.Owner{PrincipalID: w.OwnPrincipal}}
	w.Record(r, &leaseclient.Error{Code: leaseclient.CodeConflict})
}

// All returns the current waits, longest first. It discards waits that have expired because the
// lease is no longer being requested.
func (w *Waits) All() []Wait {
	out := w.current()
	for i, wait := range out {
		if w.JobWait != nil && wait.Principal == w.OwnPrincipal {
			out[i].AgeMS = max(wait.AgeMS, w.JobWait(wait.Identity).Milliseconds())
		}
	}
	slices.SortFunc(out, func(a, b Wait) int {
		return cmp.Or(cmp.Compare(b.AgeMS, a.AgeMS), cmp.Compare(a.Identity.TargetID, b.Identity.TargetID))
	})
	return out
}

// current discards expired waits and returns the rest, with AgeMS measured from the first conflict.
// A single conflict doesn't count as a wait, except for the fixed key.
func (w *Waits) current() []Wait {
	w.mu.Lock()
	defer w.mu.Unlock()
	out, now := []Wait{}, time.Now()
	maps.DeleteFunc(w.refused, func(_ Wait, c conflicts) bool { return !now.Before(c.expires) })
	for wait, c := range w.refused {
		if c.repeated || wait.Fixed {
			wait.AgeMS = now.Sub(c.first).Milliseconds()
			out = append(out, wait)
		}
	}
	return out
}

// WrapStore returns a store that forwards to s and calls [Waits.Record] after each acquire request.
func (w *Waits) WrapStore(s leases.Store) leases.Store { return recordingStore{s, w} }

// recordingStore is a lease store that passes the result of every acquire request to
// [Waits.Record].
type recordingStore struct {
	leases.Store
	waits *Waits
}

// Acquire implements [leaseclient.Store].
func (s recordingStore) Acquire(ctx context.Context, r leaseclient.AcquireRequest) (*leaseclient.Acquired, error) {
	a, err := s.Store.Acquire(ctx, r)
	s.waits.Record(r, err)
	return a, err
}
