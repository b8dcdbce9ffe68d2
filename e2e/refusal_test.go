package e2e

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// interceptWrites starts a gateway to CouchDB, and returns the setting that points a sidecar at it.
// The gateway passes each write to the world's database to intercept, which can forward it to couch.
func interceptWrites(w *harness.World, intercept func(out http.ResponseWriter, r *http.Request, couch http.Handler)) string {
	couch := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: w.Couch.Scheme, Host: w.Couch.Host})
	gateway := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		writes := r.Method == http.MethodPut || strings.HasSuffix(r.URL.Path, "/_bulk_docs")
		if !writes || !strings.HasPrefix(r.URL.Path, "/"+w.DB+"/") {
			couch.ServeHTTP(out, r)
			return
		}
		intercept(out, r, couch)
	}))
	w.T.Cleanup(gateway.Close)
	return "FENCERIDER_COUCHDB_URL=" + harness.WithHost(w.Couch, gateway.Listener.Addr().String())
}

// busyCouchDB returns the setting of a gateway that responds to each write with 429, after it has called before.
func busyCouchDB(w *harness.World, before func()) string {
	return interceptWrites(w, func(out http.ResponseWriter, _ *http.Request, _ http.Handler) {
		before()
		http.Error(out, `{"error":"too_many_requests","reason":"busy"}`, http.StatusTooManyRequests)
	})
}

func TestWriteIsRefusedOnlyWhenNoSettlerCanStoreIt(t *testing.T) {
	t.Parallel()
	for name, write := range map[string]struct{ method, path, body string }{
		"PUT":        {http.MethodPut, "/order", `{}`},
		"_bulk_docs": {http.MethodPost, "/_bulk_docs", `{"docs":[{"_id":"order"}]}`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			w.Settings = []string{"FENCERIDER_ARRIVAL_BOUND=8s", "FENCERIDER_LEASE_TTL=1m"}
			store, via := harness.Link(t, w.Valkey)
			cutsStore := make(chan bool, 1)
			s := w.StartWithLease("guarded", "target", "FENCERIDER_VALKEY_URL="+via, busyCouchDB(w, func() { store.SetDown(<-cutsStore) }))
			defer close(cutsStore)

			cutsStore <- false
			refused, err := w.Do("http://"+s.Couch, write.method, write.path, write.body)
			require.NoError(t, err)
			assert.Equal(t, http.StatusTooManyRequests, refused.Code, refused.Body)
			assert.Zero(t, w.OpenCommitCount(harness.Identity(t, "target")), "writes in the commit log")

			cutsStore <- true
			unknown, err := w.Do("http://"+s.Couch, write.method, write.path, write.body)
			require.NoError(t, err)
			assert.Equal(t, "lease_outcome_unknown", unknown.Header.Get("Fencerider-Code"), unknown.Body)

			w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
			w.StartWithLease("guarded", "target").MustPut("next", `{}`)
			harness.AssertTokenIncreased(w, "order", "next")
		})
	}
}

func TestRefusedWriteThatASettlerHasStoredIsNotReportedAsRefused(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	store, via := harness.Link(t, w.Valkey)
	cut := make(chan struct{}, 1)
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=1m", "FENCERIDER_VALKEY_URL="+via, busyCouchDB(w, func() {
		store.SetDown(true)
		cut <- struct{}{}
	}))

	answer := putInBackground(s, "order")
	harness.Receive(t, "CouchDB refuses the write", cut)
	w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	w.StartWithLease("guarded", "target").MustPut("next", `{}`)
	store.SetDown(false)

	harness.AssertTokenIncreased(w, "order", "next")
	a := harness.Receive(t, "the worker's answer", answer)
	timedOut := a.Header.Get("Fencerider-Code") == "lease_outcome_unknown"
	assert.True(t, a.Code == http.StatusCreated || timedOut, "%d %s", a.Code, a.Body)
}

// putInBackground creates a document. The answer is empty if the sidecar gives none.
func putInBackground(s *harness.Sidecar, id string) <-chan harness.Response {
	answer := make(chan harness.Response, 1)
	go func() {
		a, _ := s.Put(id, `{}`)
		answer <- a
	}()
	return answer
}
