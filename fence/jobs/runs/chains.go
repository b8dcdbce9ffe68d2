package runs

import (
	"github.com/starintel/fencerider/fence/celery"
	"github.com/starintel/fencerider/leaseclient"
)

func linkFingerprint(taskID string) fingerprint { return fingerprintOf("link", taskID, "") }

// FailedChain checks whether m is one of the failure results that Celery publishes for the
// remaining tasks of a chain when one task fails. If so, it returns the attempt that failed. That
// attempt must still be at the worker, and the sidecar must have refused one of its writes. In all
// other cases FailedChain returns nil. may reports which leases the worker may use; nil allows all.
func (t *Table) FailedChain(m Message, may func(leaseclient.Identity) bool) *Match {
	t.mu.Lock()
	defer t.mu.Unlock()
	var failed *Match
	for _, r := range t.index[linkFingerprint(m.CorrelationID)] {
		switch {
		case !t.running[r], !m.mayBeSentBy(r, may):
		case r.continued, !r.hadWriteRefused():
			return nil // the failure may be genuine, and not caused by the sidecar
		case celery.IsFailure(m.json()):
			failed = &Match{Attempt: r, Reply: true}
		}
	}
	return failed
}
