package why

import (
	"strings"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/leaseclient"
)

// StaleAdvice tells an operator what to do about a stale attempt: a job that lost its lease but may
// still be running.
const StaleAdvice = "A job lost its lease, but the worker may still be running it, which can block later jobs. " +
	"Run `fencerider why KEY` for advice."

// detailWording maps texts that sidecars store in their reports to the texts that are displayed.
// The stored texts can't change, because sidecars of other versions read them.
var detailWording = strings.NewReplacer(
	jobs.DetailStaleWithLeaseID, "may still be running; its writes carry the ID of the lost lease, so they are refused",
	jobs.DetailStaleStopping, "may still be running; the worker is stopping it",
	jobs.DetailStaleUntilRestart, "may still be running; as an operator requested, the worker will be restarted unless it stops soon",
	"holds the target, and may be waiting", "holds the key, and may be waiting",
	"the sidecar's fixed target", "the sidecar's fixed key",
	"a write or a request asks for the lease", "a write or a request is waiting for the lease",
	"an earlier settlement has barred it", "an earlier settlement blocked it",
)

// DetailText returns the text to display for a stored detail, cause or job description.
func DetailText(stored string) string { return detailWording.Replace(alerts.ShortenAuthors(stored)) }

// StateText returns the text to display for a job's state.
func StateText(state string) string {
	switch state {
	case jobs.InHand:
		return "at worker"
	case jobs.Lost:
		return "stale"
	}
	return state
}

// DecisionText returns the text to display for the sidecar's decision on an acknowledgement or a
// rejection. It avoids "accepted", which would suggest that a rejected job had succeeded.
func DecisionText(code leaseclient.Code) string {
	if code == "accepted" {
		return "allowed by the sidecar"
	}
	return string(code)
}
