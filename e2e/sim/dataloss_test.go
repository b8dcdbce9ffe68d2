package sim

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/couch/couchtest"
	"github.com/starintel/fencerider/fence/recovery"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

const registryHost = "registry.invalid"

// serveRegistry answers a request for the database of the registry.
func serveRegistry(registry *couchtest.Server, method string, u *url.URL, body []byte) *http.Response {
	switch u.Path {
	case "/db":
		return couchtest.Reply(http.StatusOK, struct{}{})
	case "/db/_all_docs":
		// One page holds all targets.
		rows := []map[string]json.RawMessage{}
		for _, id := range slices.Sorted(maps.Keys(registry.Docs)) {
			if !strings.HasPrefix(id, strings.Trim(u.Query().Get("startkey"), `"`)) {
				continue
			}
			res := registry.Serve(http.MethodGet, &url.URL{Path: "/db/" + id}, "bob", nil)
			rows = append(rows, map[string]json.RawMessage{"id": must(json.Marshal(id)), "doc": must(io.ReadAll(res.Body))})
			_ = res.Body.Close()
		}
		return couchtest.Reply(http.StatusOK, map[string][]map[string]json.RawMessage{"rows": rows})
	}
	return registry.Serve(method, u, "bob", body)
}

// loseStoreData has the lease store come back without its last seconds, several times while the faults last.
func (w *world) loseStoreData() {
	const longest = 10 * time.Second
	for time.Since(w.start)+2*longest < faultTime {
		time.Sleep(w.upTo(longest)) // virtual time
		restore, since := w.store.Backup(), time.Now()
		time.Sleep(w.upTo(longest)) // virtual time
		restore()
		w.onDataLoss(since)
		time.Sleep(longest) // virtual time
	}
}

// operate is the operator, who recovers the namespace when a sidecar has closed it. Format 3 needs none.
func (w *world) operate(ctx context.Context) {
	for retry.Sleep(ctx, 3*time.Second) {
		s := w.workers[w.intN(len(w.workers))].sidecar.Load()
		states, err := s.store.Survey(s.ctx, 1)
		if err != nil || states[0].State == "ready" {
			continue
		}
		w.logf("the namespace is %s: %s", states[0].State, states[0].Why)
		_, err = recovery.Run(s.ctx, recovery.Options{Store: s.store, Registry: s.registry})
		w.recovered(err)
	}
}

// period is a time of the lease store, with both ends.
type period struct{ from, to leaseclient.StoreTime }

// onDataLoss records that the store has lost everything since a time. A message that was accepted since may never
// arrive. A job that has begun since and has not written may have left no trace of its token.
func (j *checker) onDataLoss(since time.Time) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.record("the lease store forgets its last %v", time.Since(since))
	j.forgotten = append(j.forgotten, period{leaseclient.StoreTime(since.UnixMilli()), now()})
	clear(j.begun)
	for _, r := range j.runs {
		r.forgotten = r.forgotten || !r.began.Before(since)
	}
}

// overlapsDataLoss reports whether the store has forgotten any moment of a period. The lock is held.
func (j *checker) overlapsDataLoss(from, to leaseclient.StoreTime) bool {
	return slices.ContainsFunc(j.forgotten, func(p period) bool { return p.from <= to && from <= p.to })
}

func (j *checker) recovered(err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.record("a recovery ends: %v", err)
	j.check(len(j.forgotten) > 0, "the namespace was closed, though the store has forgotten nothing")
	if err == nil {
		j.recoveries++
	}
}
