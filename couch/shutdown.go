package couch

import (
	"context"
	"strconv"
	"time"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// shutdownPollInterval is how often [Handler.Shutdown] checks whether all writes have finished.
const shutdownPollInterval = 5 * time.Millisecond

// Shutdown closes long-running changes feeds, which wouldn't finish by themselves, and waits for
// all requests that may write. Other reads need no lease, so it neither interrupts nor waits for
// them. The caller must stop accepting new requests first.
func (h *Handler) Shutdown(ctx context.Context) error {
	h.endFeeds()
	for h.activeWrites.Load() > 0 {
		if !retry.Sleep(ctx, shutdownPollInterval) {
			return ctx.Err()
		}
	}
	return nil
}

// maxShortFeedTimeout is the longest timeout that a changes feed can have and still be left to
// finish during shutdown, like an ordinary read.
const maxShortFeedTimeout = 10 * time.Second

// isLongFeed reports whether a request is for a changes feed that may stay open longer than
// maxShortFeedTimeout. A feed with a heartbeat always counts as long, because the heartbeat
// overrides the timeout.
func isLongFeed(t request.Target) bool {
	if feed, _ := t.First("feed"); feed == "" || feed == "normal" {
		return false
	}
	heartbeat, _ := t.First("heartbeat")
	timeout, _ := t.First("timeout")
	milliseconds, err := strconv.ParseInt(timeout, 10, 64)
	return heartbeat != "" || err != nil || milliseconds > maxShortFeedTimeout.Milliseconds()
}

// beginRead marks a request as read-only, so that [Handler.Shutdown] doesn't wait for it. For a
// long-running changes feed, the returned context is cancelled at shutdown. The caller must call
// end when the request finishes.
func (h *Handler) beginRead(ctx context.Context, req *exchange) (_ context.Context, end func()) {
	h.activeWrites.Add(-1)
	if !isLongFeed(req.target) {
		return ctx, func() { h.activeWrites.Add(1) }
	}
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(h.feeds, cancel)
	return ctx, func() {
		stop()
		cancel()
		h.activeWrites.Add(1)
	}
}
