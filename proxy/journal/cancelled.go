package journal

import (
	"slices"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

// attemptID identifies a run by its lease.
type attemptID struct {
	lock  leaseclient.Identity
	token uint64
}

// withoutCancelledAttempts leaves a run that an operator has cancelled to the row of its rejection.
// The run's own sidecar may have recorded it as repeated: that sidecar can notice the loss of the
// lease before the request, and another sidecar can reject the job.
func withoutCancelledAttempts(rows []Row) []Row {
	cancelled := map[attemptID]bool{}
	for _, r := range rows {
		if r.Cause == jobs.Cancelled {
			for _, token := range r.Tokens {
				cancelled[attemptID{r.Lock, token}] = true
			}
		}
	}
	kept := rows[:0]
	for _, r := range rows {
		attempts := len(r.Tokens)
		if r.Outcome == jobs.Repeated {
			r.Tokens = slices.DeleteFunc(r.Tokens, func(token uint64) bool { return cancelled[attemptID{r.Lock, token}] })
		}
		removed := int64(attempts - len(r.Tokens))
		r.Times -= removed
		if removed == 0 || r.Times > 0 {
			kept = append(kept, r)
		}
	}
	return kept
}
