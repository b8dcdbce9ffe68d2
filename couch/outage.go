package couch

import (
	"context"
	"net/http"

	"github.com/starintel/fencerider/fence/jobs/outage"
)

// outageTracker is a request of the worker, as its jobs see it. A job that fails because of such a request is not to blame.
type outageTracker struct {
	*outage.Request
	// status is that of the response; zero if none has begun while the worker waited.
	status int
	// complete is set unless the response was cut off.
	complete bool
	isFeed   bool
}

// markFeed records that CouchDB may take any time for the response. a may be nil.
func (a *outageTracker) markFeed() {
	if a != nil {
		a.isFeed = true
		a.End(outage.Healthy)
	}
}

// recordStatus records the status of the response, unless the worker has left. a may be nil.
func (a *outageTracker) recordStatus(worker context.Context, status int) {
	if a != nil && worker.Err() == nil {
		a.status = status
		a.RecordResponse()
	}
}

// end reports the trouble that the request has met.
func (a *outageTracker) end(worker context.Context) {
	switch {
	case a.isFeed && worker.Err() != nil:
		// A worker ends a feed by leaving it.
	case a.status == 0, a.status == http.StatusTooManyRequests, a.status > http.StatusInternalServerError:
		a.End(outage.Down)
	case !a.complete && worker.Err() == nil:
		a.End(outage.Down)
	case a.status == http.StatusInternalServerError, !a.complete:
		a.End(outage.Degraded)
	default:
		a.End(outage.Healthy)
	}
}
