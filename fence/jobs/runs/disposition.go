package runs

import (
	"maps"
	"slices"

	"github.com/starintel/fencerider/fence/jobs"
)

// Disposition is how the sidecar handles a message that a worker publishes as a copy of a job or as
// a reply to it.
type Disposition uint8

const (
	// Fenced means that the job is still at the worker, so the message is published under the
	// attempt's lease.
	Fenced Disposition = iota
	// Passes means that the message is published without a lease, either because the worker's ack
	// or reject has already been forwarded to the broker, or because the message may be a different
	// job.
	Passes
	// Discarded means that the job will be retried, so the message is discarded if
	// [Table.IsRedundant] reports that the retry will replace it.
	Discarded
)

// Disposition decides how to handle a message that matches an attempt but carries no lease ID.
func (t *Table) Disposition(m *Match) Disposition {
	t.mu.Lock()
	defer t.mu.Unlock()
	disposition := m.disposition()
	if disposition == Discarded && m.isCopy() && (m.copyRerouted || m.copyDiscarded && !m.ended.IsZero()) {
		// A copy from this attempt has already been seen, so this message may be a new job that
		// merely looks the same. Discarding it could lose that job.
		return Passes
	}
	return disposition
}

// DispositionWithLeaseID is like [Table.Disposition], for a message that carries the attempt's
// lease ID. The sender is then certain, so only the attempt's state matters.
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

// IsRedundant reports whether the job's retry is known to publish a replacement for the matched
// message, which makes the message safe to discard.
//
// A reply or a changed copy is a result, which the retry must publish again. A follow-up job is
// different: the retry may find its work already done in an unfenced system, and publish nothing. A
// follow-up job is therefore redundant only if the attempt that published it failed because the
// sidecar refused a write.
func (t *Table) IsRedundant(m *Match) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m.Child || m.mayBeNextStep {
		return !m.Other && m.hadWriteRefused()
	}
	return !m.Other && !m.mayBeOtherReply && !(m.matchesOnlyByID && t.hasOtherSender(m.Attempt))
}

// hasOtherSender reports whether a message that carries the job IDs of attempt r may have been
// published by something other than r. That is the case if r stopped a while ago. It is also the
// case if a later job has the same key and ID, and its attempt isn't stale. t.mu must be held.
func (t *Table) hasOtherSender(r *Attempt) bool {
	stopped := t.endedBefore(r, EndedRetention) && r.Stopped != nil && r.Stopped()
	laterJob := func(o *Attempt) bool {
		sameWorkflow := o.Ref.Identity == r.Ref.Identity && o.fingerprints.sharesID(r.fingerprints)
		return o.number > r.number && sameWorkflow && o.fingerprints.body != r.fingerprints.body && !o.needsRetry() && !t.expired(o)
	}
	return stopped || slices.ContainsFunc(t.forwarded, laterJob) || slices.ContainsFunc(slices.Collect(maps.Keys(t.running)), laterJob)
}

// hadWriteRefused reports whether the sidecar has refused any of the attempt's writes. The answer
// can still change after the attempt is [Abandoned], because the worker may still be running it.
func (a *Attempt) hadWriteRefused() bool {
	mayWrite := a.ended.IsZero() || a.outcome == Abandoned
	return a.refused || mayWrite && a.WriteRefused != nil && a.WriteRefused()
}

// Discard records that the matched message is being discarded, and marks every job that may have
// sent it for a retry. It returns false if the job's ack or reject has been forwarded in the
// meantime, in which case the caller must publish the message after all.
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
