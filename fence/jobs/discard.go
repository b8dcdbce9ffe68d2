package jobs

import (
	"cmp"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// A message that needs no lease can still carry a lease ID and ask to be discarded if its attempt
// is stale. Discarding it is safe only if the lease ID identifies exactly one attempt, and the job
// will be retried. Messages are therefore never discarded for these leases:
//
//   - A lease that can serve several attempts: a lease on a fixed key, an adopted lease, a lease
//     that the worker acquired itself, or a lease under "per_target: many".
//   - The lease of an attempt whose ack, reject or requeue took effect.
//   - A lease restored from the state file, because that file can list jobs that were already
//     acknowledged.

// ShouldDiscard implements [Scheduler].
func (t *Table) ShouldDiscard(leaseID string) (leaseclient.Ref, bool) {
	ended := t.opts.Pool.Ended(leaseID)
	t.mu.Lock()
	defer t.mu.Unlock()
	holders := t.jobsWithLease(leaseID)
	for _, j := range holders {
		j.checkLeaseLoss()
		if ended && j.exclusiveLease && j.state == atWorker && !j.finishing {
			j.retryAfterDiscard()
			return j.ref, true
		}
	}
	if t.attemptStateOf(leaseID) != fence.StaleAttempt {
		return leaseclient.Ref{}, false
	}
	l := t.staleLeases.discardableLease(leaseID)
	if l == nil {
		return leaseclient.Ref{}, false
	}
	for _, j := range holders {
		j.retryAfterDiscard()
	}
	return *l.discardable, true
}

// retryAfterDiscard forces a retry of a job, because one of its messages is being discarded.
// Without this, the store could briefly still accept the attempt's acknowledgment, and the message
// would be lost. t.mu must be held.
func (j *job) retryAfterDiscard() {
	if !j.requeued && j.ack != ackAbandoned {
		j.forcedRetry = cmp.Or(j.failureCause(), MessageWithheld)
	}
}

// maxStaleLeases limits how many leases of stale or retried attempts the table remembers.
const maxStaleLeases = 4096

// staleLease is the lease of an attempt that ended without an effective acknowledgment. The at
// field is when the attempt ended, on the boot clock.
type staleLease struct {
	id, targetID string
	at           time.Duration
	// discardable refers to the lease if messages that carry its ID may be discarded. Otherwise it
	// is nil.
	discardable *leaseclient.Ref
}

// staleLeases remembers the leases of recent attempts that became stale or were retried, oldest
// first. A write from such an attempt can be refused after the job's own record has been removed.
type staleLeases struct{ leases []staleLease }

// add records the lease of a stale or retried attempt. discardable says whether messages that carry
// the lease's ID may be discarded.
func (p *staleLeases) add(ref leaseclient.Ref, now time.Duration, discardable bool) {
	if ref.LeaseID == "" {
		return
	}
	l := staleLease{id: ref.LeaseID, targetID: ref.Identity.TargetID, at: now}
	if discardable {
		l.discardable = &ref
	}
	p.leases = append(p.leases, l)
	p.leases = p.leases[max(0, len(p.leases)-maxStaleLeases):]
}

// has reports whether an attempt under the given lease became stale or was retried.
func (p *staleLeases) has(leaseID string) bool {
	return slices.ContainsFunc(p.leases, func(l staleLease) bool { return l.id == leaseID })
}

// mayWrite reports whether one of the remembered attempts is recent enough that it may still write
// to the given key. An empty targetID matches any key.
func (p *staleLeases) mayWrite(targetID string, now time.Duration) bool {
	return slices.ContainsFunc(p.leases, func(l staleLease) bool {
		return (targetID == "" || l.targetID == targetID) && now <= l.at+UnobservedJobTimeout
	})
}

// discardableLease returns the entry for the given lease if messages that carry its ID may be
// discarded, and nil otherwise.
func (p *staleLeases) discardableLease(leaseID string) *staleLease {
	i := slices.IndexFunc(p.leases, func(l staleLease) bool { return l.discardable != nil && l.id == leaseID })
	if i < 0 {
		return nil
	}
	return &p.leases[i]
}

// keepMessages stops discarding messages that carry the given lease ID. It is for an attempt that
// lost its lease just after being acknowledged, and therefore won't be retried.
func (p *staleLeases) keepMessages(leaseID string) {
	if l := p.discardableLease(leaseID); l != nil {
		l.discardable = nil
	}
}
