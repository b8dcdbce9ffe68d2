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
	// waitTimeout is how long a wait lasts after its latest attempt. A waiter tries at least once a second.
	waitTimeout = 3 * time.Second
	// fixedWaitTimeout is waitTimeout for the configured lease, which is asked for every five to seven seconds.
	fixedWaitTimeout = 10 * time.Second
	// maxWaits bounds the waits that are tracked.
	maxWaits = 10_000
)

// Wait is a lock that the sidecar keeps trying to acquire while somebody else holds it.
type Wait struct {
	Identity  leaseclient.Identity `json:"lock_identity"`
	Principal string               `json:"-"`
	// Fixed is set for the configured lease. A standby waits for that lease by design.
	Fixed bool  `json:"fixed_target"`
	AgeMS int64 `json:"age_ms"`
}

// Waits derives the waits of a sidecar from the store's replies to its acquisitions. This covers jobs, writes, the
// fixed target and the lease API, and a requeued job continues its earlier wait. Waits is safe for concurrent use.
type Waits struct {
	// Fixed is the identity of the configured lease.
	Fixed leaseclient.Identity
	// OwnPrincipal is the principal of the sidecar's jobs. JobWait, if set, returns how long the oldest job of a lock has waited. A job
	// asks for its lease only while its worker has room, so the conflicts alone do not show its whole wait.
	OwnPrincipal string
	JobWait      func(leaseclient.Identity) time.Duration

	mu sync.Mutex
	// refused has the conflicts of each wait. AgeMS is zero in the keys.
	refused map[Wait]conflicts
}

// conflicts are the refusals of one wait.
type conflicts struct {
	first, expires time.Time
	repeated       bool
}

// Record records the result of an acquisition.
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

// RecordConflict records that somebody else holds the lock of a job that waits for a full worker.
func (w *Waits) RecordConflict(id leaseclient.Identity) {
	r := leaseclient.AcquireRequest{Identity: id, Owner: leaseclient.Owner{PrincipalID: w.OwnPrincipal}}
	w.Record(r, &leaseclient.Error{Code: leaseclient.CodeConflict})
}

// All returns the waits, the longest first, and forgets those that were given up.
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

// current returns the waits, each with the time since its first conflict.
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

// WrapStore returns a store that calls [Waits.Record] after each acquisition.
func (w *Waits) WrapStore(s leases.Store) leases.Store { return recordingStore{s, w} }

// recordingStore passes the result of every acquisition to [Waits.Record].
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
