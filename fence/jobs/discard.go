package jobs

import (
	"cmp"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// A lost run forfeits the name of its lease: a message with that name can ask to be withheld, although it needs no lease. That
// is safe only if the name means this run alone, and the job runs again. So these names are never forfeited:
//
//   - a lease that can serve several runs: a fixed or adopted one, a worker's own, or one under per_target: many;
//   - the lease of a run whose ack, reject or requeue has counted;
//   - a lease from the state file, which can list a job that was acknowledged.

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

// retryAfterDiscard makes a job run again whose message is withheld. The store may still accept the run's acknowledgement
// for a moment. t.mu must be held.
func (j *job) retryAfterDiscard() {
	if !j.requeued && j.ack != ackAbandoned {
		j.forcedRetry = cmp.Or(j.failureCause(), MessageWithheld)
	}
}

// maxStaleLeases bounds the leases of lost runs that a table remembers.
const maxStaleLeases = 4096

// staleLease is the lease of a run that has ended without an acknowledgement that counts, at the boot time at.
type staleLease struct {
	id, targetID string
	at           time.Duration
	// discardable is the lease, if a message that names it can be withheld.
	discardable *leaseclient.Ref
}

// staleLeases has the leases of the latest runs that were lost or repeated, the oldest first. The refusal of such a run's write
// can come after its job is over.
type staleLeases struct{ leases []staleLease }

// add records the lease of a run, and whether the run forfeits its name.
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

// has reports whether a run under a lease was lost or repeated.
func (p *staleLeases) has(leaseID string) bool {
	return slices.ContainsFunc(p.leases, func(l staleLease) bool { return l.id == leaseID })
}

// mayWrite reports whether one of the runs may still write for a target, or for any if targetID is empty.
func (p *staleLeases) mayWrite(targetID string, now time.Duration) bool {
	return slices.ContainsFunc(p.leases, func(l staleLease) bool {
		return (targetID == "" || l.targetID == targetID) && now <= l.at+UnobservedJobTimeout
	})
}

// discardableLease returns the record of a forfeited lease, or nil.
func (p *staleLeases) discardableLease(leaseID string) *staleLease {
	i := slices.IndexFunc(p.leases, func(l staleLease) bool { return l.discardable != nil && l.id == leaseID })
	if i < 0 {
		return nil
	}
	return &p.leases[i]
}

// keepMessages takes back the forfeit of a run whose lease has ended just behind its acknowledgement.
func (p *staleLeases) keepMessages(leaseID string) {
	if l := p.discardableLease(leaseID); l != nil {
		l.discardable = nil
	}
}
