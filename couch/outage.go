package couch

import (
	"context"
	"net/http"

	"github.com/starintel/fencerider/fence/jobs/outage"
)

// outageTracker watches one worker request for signs that CouchDB is down or degraded, so that a
// job that fails during an outage isn't blamed for the failure.
type outageTracker struct {
	*outage.Request
	// status is the HTTP status of the response. It is zero if no response started before the
	// worker disconnected.
	status int
	// complete is set when the handler finishes normally, without aborting the response.
	complete bool
	isFeed   bool
}

// markFeed marks the request as a changes feed, so that a long wait for its response isn't mistaken
// for an outage. It does nothing if a is nil.
func (a *outageTracker) markFeed() {
	if a != nil {
		a.isFeed = true
		a.End(outage.Healthy)
	}
}

// recordStatus records the HTTP status of the response. It does nothing if a is nil or the worker
// has already disconnected.
func (a *outageTracker) recordStatus(worker context.Context, status int) {
	if a != nil && worker.Err() == nil {
		a.status = status
		a.RecordResponse()
	}
}

// end reports whether the finished request found CouchDB healthy, degraded or down.
func (a *outageTracker) end(worker context.Context) {
	switch {
	case a.isFeed && worker.Err() != nil:
		// Disconnecting is the normal way for a worker to close a changes feed, so it isn't a sign
		// of an outage.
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
