package why

import (
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/journal"
)

// Filter selects failed runs. Its zero value selects all but the requeued ones.
type Filter struct {
	// Target is spelled as in a job, and may be that of the job or of its refused write.
	Target string    `json:"target"`
	ID     string    `json:"id"`
	Kind   string    `json:"kind"`
	Since  time.Time `json:"since,omitzero"`
	All    bool      `json:"all"`
}

// fits reports whether a row has the filter's id and kind. Any of the suspects of a lost result counts.
func (f Filter) fits(r journal.Row) bool {
	hasID := func(job jobs.Label) bool { return isStoredAs(f.ID, job.MessageID) }
	hasKind := func(job jobs.Label) bool { return isStoredAs(f.Kind, job.Kind) }
	all := r.Jobs()
	return slices.ContainsFunc(all, hasID) && slices.ContainsFunc(all, hasKind)
}

// isStoredAs reports whether a stored text, which may be cut, is the wanted one. An empty text wants all.
func isStoredAs(wanted, stored string) bool {
	if wanted == "" || wanted == stored {
		return true
	}
	beginning, isCut := strings.CutSuffix(stored, journal.Cut)
	return isCut && strings.HasPrefix(wanted, beginning)
}
