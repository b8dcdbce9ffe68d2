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
	// slowThreshold is how long a health check can take before CouchDB counts as slow. It is also
	// the interval between checks.
	slowThreshold = time.Second
	// sendAllowance is added to the write timeout while the worker has a job. It leaves time to
	// send the write to CouchDB even if the whole timeout was spent waiting for the lease store.
	sendAllowance = 10 * time.Second
)

// health is the result of a CouchDB health check.
type health uint8

const (
	healthy health = iota
	slow
	down
)

// probe checks CouchDB's health with GET /_up, and returns slow if no response arrives within the
// given time. Concurrent callers with the same time limit share one request.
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

// isResponsive reports whether CouchDB passes a health check. It tolerates a slow response, up to
// the write timeout.
func (h *Handler) isResponsive(ctx context.Context) bool {
	result := make(chan health, 1)
	go func() { result <- h.probe(h.opts.Timeout) }() // The probe's timeout keeps this goroutine from leaking.
	select {
	case got := <-result:
		return got == healthy
	case <-ctx.Done():
		return false
	}
}

// withWriteTimeout returns a context that enforces the write timeout d. While the worker has a job,
// the timeout is extended for as long as CouchDB is slow. Without the sidecar, the worker would
// simply wait, whereas a timeout error could cause the job to be retried.
//
// A job's write therefore times out only while CouchDB is otherwise responsive, that is, while it
// answers /_up within a second. With the default settings, the timeout is then 25 s for an ordinary
// write, and 15 s for the response to a streamed attachment.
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

// awaitWriteTimeout blocks until the write finishes or times out. The timeout d restarts whenever a
// health check finds CouchDB slow, but only while the worker is still connected and has a job.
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
			// After a lease store outage, the gate pauses new writes for a while. It may hold this
			// write for up to one more write timeout, so extend the deadline once by that amount.
			end, extended = end.Add(h.opts.Timeout), true
		}
		select {
		case <-ticks.C:
		case <-write.Done():
			return
		}
	}
}

// waitingMemoStore wraps a [docwrite.MemoStore] so that, while the worker has a job, calls are
// retried during a lease store outage instead of failing immediately.
type waitingMemoStore struct {
	store   docwrite.MemoStore
	results jobs.Results
}

// awaitStore adapts [jobs.Results.AwaitStore] to a call that returns a value.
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
