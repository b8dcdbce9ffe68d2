package couch

import (
	"context"
	"strconv"
	"time"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// shutdownPollInterval is the pause between two checks whether the last write has ended.
const shutdownPollInterval = 5 * time.Millisecond

// Shutdown ends the feeds, which never end by themselves, and waits for the requests that may write. Other reads need no
// lease, and go on. The caller first stops accepting requests.
func (h *Handler) Shutdown(ctx context.Context) error {
	h.endFeeds()
	for h.activeWrites.Load() > 0 {
		if !retry.Sleep(ctx, shutdownPollInterval) {
			return ctx.Err()
		}
	}
	return nil
}

// maxShortFeedTimeout is the longest timeout of a feed that a shutdown treats like any other read.
const maxShortFeedTimeout = 10 * time.Second

// isLongFeed reports whether a request is for a feed that does not end soon by itself. A heartbeat overrides the timeout.
func isLongFeed(t request.Target) bool {
	if feed, _ := t.First("feed"); feed == "" || feed == "normal" {
		return false
	}
	heartbeat, _ := t.First("heartbeat")
	timeout, _ := t.First("timeout")
	milliseconds, err := strconv.ParseInt(timeout, 10, 64)
	return heartbeat != "" || err != nil || milliseconds > maxShortFeedTimeout.Milliseconds()
}

// beginRead tells [Handler.Shutdown] that a request only reads, and returns the context for that read.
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
