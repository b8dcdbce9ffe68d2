package jobs

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// A job that is acknowledged before its work does not run again, and the sidecar does not see its end. So a permanent refusal
// of its write is reported at once, and a temporary one when the worker has ceased to retry. A retry has equal
// content. Until the worker gets another job, any write of the same document counts, too, since it may have a new timestamp.

const (
	// retryGrace is how long a worker may pause between two attempts of a write. An attempt also has the write timeout.
	retryGrace = 10 * time.Second
	// maxLateRefusals bounds the refusals that wait for a retry. Further ones are reported at once.
	maxLateRefusals = 10_000
)

// lateRefusal is the refused write of a job that may be acknowledged. Its timer reports the lost result.
type lateRefusal struct {
	*permanentRefusal
	timer *time.Timer
}

// chargeLastFinished handles a failed write while the worker has no job in hand, if an acknowledged job may still run. t.mu
// must be held.
func (t *Table) chargeLastFinished(w FailedWrite) {
	since := time.Since(t.unleased.lastFinish)
	behindUnleased := since <= finishedMemory
	if n := len(t.finishes); n > 0 {
		since = min(since, time.Since(t.finishes[n-1].at))
	}
	if behindUnleased || since <= UnseenJobTime && w.Key != "" && !t.mayBeStale(w) {
		t.chargeFinished(w, t.refusalOutside(w))
	}
}

// refusalOutside describes a refused write while no job is in hand. The write may be a timer's, so a finished job is named only
// if it has the write's key or lease. t.mu must be held.
func (t *Table) refusalOutside(w FailedWrite) *permanentRefusal {
	last := t.unleased.last
	if last != nil && last.Keyless.Has(w.TargetID) {
		return unleasedRefusal(w, last)
	}
	for _, f := range slices.Backward(t.finishes) {
		if w.isFor(f.ref) {
			return refusalOf(w, f.label)
		}
	}
	if time.Since(t.unleased.lastFinish) <= finishedMemory && !w.bringsLease() {
		w.Cause = cmp.Or(last.Kind, "a job") + " had no lease, and may have written after its acknowledgement; " + w.Cause
	}
	refusal := refusalOf(w)
	refusal.summary += " outside any job"
	return refusal
}

// chargeFinished handles the failed write of a job that does not run again. t.mu must be held.
func (t *Table) chargeFinished(w FailedWrite, refusal *permanentRefusal) {
	if w.Fault.AtServer() {
		return
	}
	if w.Fault != Refused {
		t.loseResult(t.awaitRetry(w.Key, refusal))
		return
	}
	if hasID := strings.Count(w.Document, "/") > 1; hasID && len(t.attempts) < maxLateRefusals {
		t.forgetLate(t.attempts[w.Document])
		if t.attempts == nil {
			t.attempts = map[string]string{}
		}
		t.attempts[w.Document] = w.Key
	}
	t.awaitRetry(w.Key, refusal)
}

// awaitRetry reports a refusal later, unless the worker repeats the write with success. It returns the refusal that stands for
// all attempts. t.mu must be held.
func (t *Table) awaitRetry(key string, refusal *permanentRefusal) *permanentRefusal {
	if earlier := t.lateRefusals[key]; earlier != nil {
		return earlier.permanentRefusal
	}
	if key == "" || t.closed || len(t.lateRefusals) >= maxLateRefusals {
		t.loseResult(refusal)
		return refusal
	}
	late := &lateRefusal{permanentRefusal: refusal}
	late.timer = time.AfterFunc(t.opts.Timeout+retryGrace, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.lateRefusals[key] == late {
			delete(t.lateRefusals, key)
			t.loseResult(refusal)
		}
	})
	t.lateRefusals[key] = late
	t.anyFailed.Store(true)
	return refusal
}

// noteFailedRetry gives a worker more time while it repeats a write. t.mu must be held.
func (t *Table) noteFailedRetry(w FailedWrite) {
	if late := t.lateRefusals[w.Key]; late != nil && !late.reported {
		late.timer.Reset(t.opts.Timeout + retryGrace)
	}
}

// noteRetry forgets the refusal that a successful write makes up for. t.mu must be held.
func (t *Table) noteRetry(w AcceptedWrite) {
	t.forgetLate(w.Key)
	t.forgetLate(t.attempts[w.Document])
	delete(t.attempts, w.Document)
}

func (t *Table) forgetLate(key string) {
	if late := t.lateRefusals[key]; late != nil {
		late.timer.Stop()
		delete(t.lateRefusals, key)
	}
}

// reportLateRefusals ends the wait for all retries, when the table closes. t.mu must be held.
func (t *Table) reportLateRefusals() {
	for _, late := range t.lateRefusals {
		late.timer.Stop()
		t.loseResult(late.permanentRefusal)
	}
	clear(t.lateRefusals)
}
