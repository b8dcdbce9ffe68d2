package runs

import (
	"maps"
	"slices"

	"github.com/starintel/fencerider/fence/jobs"
)

// Disposition says how the sidecar handles the copy or the reply of a job.
type Disposition uint8

const (
	// Fenced means that the worker still has the job, so the message needs the run's lease.
	Fenced Disposition = iota
	// Passes means that the message needs no lease: the worker's ack or reject was forwarded, or the message may be another
	// job.
	Passes
	// Discarded means that the job runs again, so the message is dropped if it is [Table.IsRedundant].
	Discarded
)

// Disposition decides how a matched message that names no lease is handled.
func (t *Table) Disposition(m *Match) Disposition {
	t.mu.Lock()
	defer t.mu.Unlock()
	disposition := m.disposition()
	if disposition == Discarded && m.isCopy() && (m.copyRerouted || m.copyDiscarded && !m.ended.IsZero()) {
		// The run's copy was seen before, so this message may be a new job. Dropping it could lose that job.
		return Passes
	}
	return disposition
}

// DispositionWithLeaseID is [Table.Disposition] for a message that names the run's lease. Nobody else has sent it, so only the run's state counts.
func (t *Table) DispositionWithLeaseID(m *Match) Disposition {
	t.mu.Lock()
	defer t.mu.Unlock()
	return m.disposition()
}

func (m *Match) disposition() Disposition {
	switch {
	case m.ended.IsZero() && !m.needsRetry() && !slices.ContainsFunc(m.ties, (*Attempt).needsRetry):
		return Fenced
	case !m.ended.IsZero() && m.outcome == Forwarded:
		return Passes
	}
	return Discarded
}

func (a *Attempt) needsRetry() bool { return a.ended.IsZero() && a.NeedsRetry != nil && a.NeedsRetry() }

// IsRedundant reports whether the job's next run is known to replace a message. A next run may find its work done outside the
// fence, and send nothing. So a further job is superfluous only if its sender has failed because of the fence. A reply or
// a changed copy is a result, which the next run must send again.
func (t *Table) IsRedundant(m *Match) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m.Child || m.mayBeNextStep {
		return !m.Other && m.hadWriteRefused()
	}
	return !m.Other && !m.mayBeOtherReply && !(m.matchesOnlyByID && t.hasOtherSender(m.Attempt))
}

// hasOtherSender reports whether a run has stopped long ago, or a valid run of a later job with its target and id may be sending.
// t.mu must be held.
func (t *Table) hasOtherSender(r *Attempt) bool {
	stopped := t.endedBefore(r, EndedRetention) && r.Stopped != nil && r.Stopped()
	laterJob := func(o *Attempt) bool {
		sameWorkflow := o.Ref.Identity == r.Ref.Identity && o.fingerprints.sharesID(r.fingerprints)
		return o.number > r.number && sameWorkflow && o.fingerprints.body != r.fingerprints.body && !o.needsRetry() && !t.expired(o)
	}
	return stopped || slices.ContainsFunc(t.forwarded, laterJob) || slices.ContainsFunc(slices.Collect(maps.Keys(t.running)), laterJob)
}

// hadWriteRefused reports whether the sidecar has refused a write of the run. An abandoned run may still be writing.
func (a *Attempt) hadWriteRefused() bool {
	mayWrite := a.ended.IsZero() || a.outcome == Abandoned
	return a.refused || mayWrite && a.WriteRefused != nil && a.WriteRefused()
}

// Discard records that a message is dropped, and marks each job that may have sent it for a rerun. It reports false if the
// job's ack or reject was forwarded meanwhile, so that the message must pass.
func (t *Table) Discard(m *Match) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !m.ended.IsZero() && m.outcome == Forwarded {
		return false
	}
	m.copyDiscarded = m.copyDiscarded || m.isCopy()
	for _, r := range append([]*Attempt{m.Attempt}, m.ties...) {
		if r.ended.IsZero() && r.MarkForRetry != nil {
			r.MarkForRetry(jobs.MessageWithheld)
		}
	}
	return true
}
