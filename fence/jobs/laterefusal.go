package jobs

import (
	"cmp"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs/alerts"
)

// retryGrace is how long a worker may pause between two attempts of a write. An attempt also has the write timeout.
const retryGrace = 10 * time.Second

// chargeLastFinished handles a failed write while the worker has no job in hand, if an acknowledged job may still run. t.mu
// must be held.
func (t *Table) chargeLastFinished(w FailedWrite) {
	since := time.Since(t.unleased.lastFinish)
	behindUnleased := since <= finishedMemory
	if n := len(t.finished.all); n > 0 {
		since = min(since, time.Since(t.finished.all[n-1].at))
	}
	// A lost run may have made the write, although the write has not got its lease.
	mayBeStale := func() bool { return w.Named == "" && (len(t.in[lost]) > 0 || t.losses.mayWrite(w.TargetID, t.now())) }
	if behindUnleased || since <= UnseenJobTime && w.Key != "" && !mayBeStale() {
		t.chargeFinished(w, t.refusalOutside(w))
	}
}

// refusalOutside describes a refused write while no job is in hand. The write may be a timer's, so a finished job is named only
// if it has the write's key or lease. t.mu must be held.
func (t *Table) refusalOutside(w FailedWrite) *alerts.Refusal {
	last := t.unleased.last
	if last != nil && last.Keyless.Has(w.TargetID) {
		return unleasedRefusal(w, last)
	}
	for _, f := range slices.Backward(t.finished.all) {
		if w.isFor(f.ref) {
			return alerts.Of(w.alert(), f.label)
		}
	}
	if time.Since(t.unleased.lastFinish) <= finishedMemory && !w.bringsLease() {
		w.Cause = cmp.Or(last.Kind, "a job") + " had no lease, and may have written after its acknowledgement; " + w.Cause
	}
	return alerts.OfNoJob(w.alert())
}

// chargeFinished handles the failed write of a job that does not run again. t.mu must be held.
func (t *Table) chargeFinished(w FailedWrite, refusal *alerts.Refusal) {
	if !w.Fault.AtServer() {
		t.alerts.ChargeFinished(w.alert(), refusal)
	}
}
