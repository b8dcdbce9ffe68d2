package roster

import (
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// StalledAfter is how long a [Stall] must go without progress before it no longer counts as draining.
const StalledAfter = 5 * time.Second

// Stall describes a queue from which a sidecar fetches no more jobs although its worker has room. The
// jobs that it has fetched are all waiting, and it has reached a limit on how many it may hold.
type Stall struct {
	Queue string `json:"queue"`
	// Identity is the lock that blocks the queue. It is zero if the reader may not see it.
	Identity leaseclient.Identity `json:"lock_identity,omitzero"`
	// Holder names the process that holds the lock. It is empty if none is known.
	Holder string `json:"holder,omitempty"`
	// Waiting is the number of jobs that are waiting in the sidecar.
	Waiting int `json:"waiting"`
	// Limit is the code of the limit that was reached, and LimitValue is its value.
	Limit      string `json:"limit"`
	LimitValue int64  `json:"limit_value"`
	// AgeMS is the time since the last progress: a job started in the sidecar, or the lock changed
	// hands. Draining is set while that time is shorter than [StalledAfter].
	AgeMS    int64 `json:"age_ms"`
	Draining bool  `json:"draining,omitempty"`
}

// isEquivalent reports whether two stalls differ only in their age.
func (s Stall) isEquivalent(o Stall) bool {
	s.AgeMS = o.AgeMS
	return s == o
}

// Summary returns a clause that names the queue and the key that blocks it.
func (s Stall) Summary() string {
	key := "a key outside your scope"
	if s.Identity.TargetID != "" {
		key = "key " + s.Identity.TargetID
	}
	if s.Draining {
		return "queue " + s.Queue + " is waiting for the backlog of " + key + " to drain"
	}
	return "queue " + s.Queue + " is stalled by " + key
}
