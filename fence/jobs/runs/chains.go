package runs

import (
	"github.com/starintel/fencerider/fence/celery"
	"github.com/starintel/fencerider/leaseclient"
)

func linkFingerprint(taskID string) fingerprint { return fingerprintOf("link", taskID, "") }

// FailedChain returns the run whose failure a message reports under the id of a later link, or nil. Only a run in hand that
// has had a write refused is returned. may says which leases the worker may use; nil allows all.
func (t *Table) FailedChain(m Message, may func(leaseclient.Identity) bool) *Match {
	t.mu.Lock()
	defer t.mu.Unlock()
	var failed *Match
	for _, r := range t.index[linkFingerprint(m.CorrelationID)] {
		switch {
		case !t.running[r], !m.mayBeSentBy(r, may):
		case r.continued, !r.hadWriteRefused():
			return nil // the failure may be a real one
		case celery.IsFailure(m.json()):
			failed = &Match{Attempt: r, Reply: true}
		}
	}
	return failed
}
