package couch

import (
	"context"
	"time"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// writesEvery is the pause between two checks whether the last write has ended.
const writesEvery = 5 * time.Millisecond

// Shutdown ends the feeds, which never end by themselves, and waits for the requests that may write. Other reads need no
// lease, and go on. The caller first stops accepting requests.
func (h *Handler) Shutdown(ctx context.Context) error {
	h.endFeeds()
	for h.mayWrite.Load() > 0 {
		if !retry.Sleep(ctx, writesEvery) {
			return ctx.Err()
		}
	}
	return nil
}

// beginRead tells [Handler.Shutdown] that a request only reads, and returns the context for that read.
func (h *Handler) beginRead(ctx context.Context, req *exchange) (_ context.Context, end func()) {
	h.mayWrite.Add(-1)
	if feed, _ := req.target.First("feed"); feed == "" || feed == "normal" {
		return ctx, func() { h.mayWrite.Add(1) }
	}
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(h.feeds, cancel)
	return ctx, func() {
		stop()
		cancel()
		h.mayWrite.Add(1)
	}
}
