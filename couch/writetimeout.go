package couch

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

const (
	// slowThreshold is how soon a CouchDB responds that is not slow. It is also the pause between two checks.
	slowThreshold = time.Second
	// sendAllowance is added to the time limit of a job's write, which may have spent all of that limit waiting for the lease store.
	sendAllowance = 10 * time.Second
)

// health is the result of one check of CouchDB.
type health uint8

const (
	healthy health = iota
	slow
	down
)

// probe checks CouchDB. Callers that come together share one request.
func (h *Handler) probe(within time.Duration) health {
	result, _, _ := h.probes.Do(within.String(), func() (any, error) {
		ctx, cancel := context.WithTimeout(context.Background(), within)
		defer cancel()
		a, err := h.upstream.Get(ctx, http.MethodGet, request.Target{Segments: []string{"_up"}}, h.opts.Upstream.AuthHeader())
		switch {
		case errors.Is(ctx.Err(), context.DeadlineExceeded):
			return slow, nil
		case err != nil || a.Status > http.StatusInternalServerError:
			return down, nil
		}
		return healthy, nil
	})
	return result.(health)
}

// isResponsive reports whether CouchDB responds, however slowly.
func (h *Handler) isResponsive(ctx context.Context) bool {
	result := make(chan health, 1)
	go func() { result <- h.probe(h.opts.Timeout) }() // the probe's time limit ends the goroutine
	select {
	case got := <-result:
		return got == healthy
	case <-ctx.Done():
		return false
	}
}

// withWriteTimeout returns a context with the time limit of a write. While the worker has a job in hand, the time in which CouchDB
// is slow does not count. Without the sidecar the worker would wait, and an error could make the job run again.
//
// With the default settings, a job gets an error only if CouchDB leaves a write unanswered for 25 s while it responds to /_up
// within a second, or leaves a streamed attachment unanswered for 15 s.
func (h *Handler) withWriteTimeout(parent context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if !h.opts.Results.HasJobAtWorker() {
		return context.WithTimeout(parent, d)
	}
	limit, expire := context.WithCancel(context.Background())
	watch := time.AfterFunc(slowThreshold, func() {
		defer expire()
		h.awaitWriteTimeout(limit, parent, d+sendAllowance)
	})
	ctx, cancel := docwrite.WithLimit(parent, limit)
	return ctx, func() {
		watch.Stop()
		cancel()
		expire()
	}
}

// awaitWriteTimeout returns when the write is over, or when CouchDB has not been slow for the time d. A write whose worker has
// gone, or has no job, gets no more time.
func (h *Handler) awaitWriteTimeout(write, worker context.Context, d time.Duration) {
	ticks := time.NewTicker(slowThreshold)
	defer ticks.Stop()
	var shown func()
	extended := false
	for end := time.Now().Add(d - slowThreshold); time.Now().Before(end); {
		if worker.Err() == nil && h.opts.Results.HasJobAtWorker() && h.probe(slowThreshold) == slow {
			end = time.Now().Add(d)
			if shown == nil {
				shown = h.opts.Results.RecordServerWait("CouchDB, which is slow")
				defer shown()
			}
		}
		if !extended && h.opts.Results.RecentOutage() {
			// The gate may take a second write timeout for the pause after the outage.
			end, extended = end.Add(h.opts.Timeout), true
		}
		select {
		case <-ticks.C:
		case <-write.Done():
			return
		}
	}
}

// waitingMemoStore is a [docwrite.MemoStore] whose calls wait for the lease store while the worker has a job in hand.
type waitingMemoStore struct {
	store   docwrite.MemoStore
	results jobs.Results
}

// awaitStore is [jobs.Results.AwaitStore] for a call with a result.
func awaitStore[T ~string | bool](ctx context.Context, results jobs.Results, call func(context.Context) (T, error)) (value T, err error) {
	err = results.AwaitStore(ctx, func(ctx context.Context) (err error) {
		value, err = call(ctx)
		return err
	})
	return value, err
}

func (m waitingMemoStore) Memo(ctx context.Context, scope, name string) (string, error) {
	return awaitStore(ctx, m.results, func(ctx context.Context) (string, error) { return m.store.Memo(ctx, scope, name) })
}

func (m waitingMemoStore) HasMemos(ctx context.Context, scope string) (bool, error) {
	return awaitStore(ctx, m.results, func(ctx context.Context) (bool, error) { return m.store.HasMemos(ctx, scope) })
}

func (m waitingMemoStore) KeepMemo(ctx context.Context, scope, name, text string, keep time.Duration) (string, error) {
	return awaitStore(ctx, m.results, func(ctx context.Context) (string, error) { return m.store.KeepMemo(ctx, scope, name, text, keep) })
}

func (m waitingMemoStore) ReplaceMemo(ctx context.Context, scope, name, old, text string, keep time.Duration) (string, error) {
	return awaitStore(ctx, m.results, func(ctx context.Context) (string, error) {
		return m.store.ReplaceMemo(ctx, scope, name, old, text, keep)
	})
}

func (m waitingMemoStore) Outcome(ctx context.Context, lockKey, commitID string) (leaseclient.Outcome, error) {
	return awaitStore(ctx, m.results, func(ctx context.Context) (leaseclient.Outcome, error) { return m.store.Outcome(ctx, lockKey, commitID) })
}
