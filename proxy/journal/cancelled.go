package journal

import (
	"slices"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

// attemptID identifies an attempt by its lock and fencing token.
type attemptID struct {
	lock  leaseclient.Identity
	token uint64
}

// withoutCancelledAttempts makes sure that an attempt that an operator cancelled is shown only as
// rejected. Such an attempt can be recorded twice. Its own sidecar may notice the lost lease before
// it sees the cancel request, and record the outcome "repeated". Another sidecar may then reject
// the job. The function removes these attempts from the "repeated" rows.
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
