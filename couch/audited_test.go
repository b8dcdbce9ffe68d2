package couch

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// TestRefusalHasOneCorrelationID: the worker's answer, the log and the audit name a refusal by
// the same id, whatever refused it.
func TestRefusalHasOneCorrelationID(t *testing.T) {
	t.Parallel()
	named, err := policy.Parse([]byte("version: 2\ncouch:\n  rules:\n    - {database: '*', identity: {tenant_id: a, program_id: b, target_namespace: c, target_id: '{doc.target}', actor_name: d}}\n"), policy.ParseOptions{})
	require.NoError(t, err)
	logged, lines := observer.New(zap.InfoLevel)
	var mu sync.Mutex
	var seen []fence.WriteResult
	s := newSetup(t, func(o *Options) {
		o.Logger = zap.New(logged)
		o.OnResult = func(v fence.WriteResult) { mu.Lock(); defer mu.Unlock(); seen = append(seen, v) }
	})
	s.policy = named
	r := s.via("PUT", "/doc", `{"title":"no target"}`)
	s.refused(r, leaseclient.CodePolicyDenied)
	id := r.member("correlation_id")
	if len(seen) != 1 || id == "" || seen[0].Correlation != id {
		t.Errorf("the answer has %q, the audit %+v", id, seen)
	}
	refusals := lines.FilterMessage("refused a request").All()
	if len(refusals) != 1 || refusals[0].ContextMap()["correlation_id"] != id || refusals[0].ContextMap()["database"] != s.db {
		t.Errorf("logged %+v", refusals)
	}
}

// TestCouchDBRefusalIsNotReportedAsFenceResult: who shows no login hears CouchDB's own answer.
func TestCouchDBRefusalIsNotReportedAsFenceResult(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	var seen []fence.WriteResult
	s := newSetup(t, func(o *Options) {
		o.OnResult = func(v fence.WriteResult) { mu.Lock(); defer mu.Unlock(); seen = append(seen, v) }
	})
	s.user = nil
	s.must(s.via("PUT", "/doc", `{}`), 401)
	if len(seen) != 0 {
		t.Errorf("the audit has %+v", seen)
	}
}

// TestUnreachableCouchDBIsReportedWithTheWorkersError: status and metrics have the code of the worker's answer.
func TestUnreachableCouchDBIsReportedWithTheWorkersError(t *testing.T) {
	t.Parallel()
	gone := httptest.NewServer(http.NotFoundHandler())
	up, err := url.Parse(gone.URL)
	require.NoError(t, err)
	gone.Close()
	var seen []fence.WriteResult
	h, err := New(withLimits(t, Options{
		Upstream: clientOf(t, up), Policy: func() *policy.Policy { return nil }, Gate: &fencetest.Gate{}, Memos: &fencetest.MemoStore{},
		Leases: &fencetest.Leases{Refs: []leaseclient.Ref{fencetest.Ref("x", 5)}}, OnResult: func(v fence.WriteResult) { seen = append(seen, v) },
	}))
	require.NoError(t, err)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodPut, "/db/doc", strings.NewReader("{}")))
	if code := w.Header().Get(HeaderCode); code != string(leaseclient.CodeUpstreamUnavailable) {
		t.Errorf("the worker is told %q: %s", code, w.Body)
	}
	if len(seen) != 1 || seen[0].Code != leaseclient.CodeUpstreamUnavailable || !strings.Contains(w.Body.String(), seen[0].Correlation) || seen[0].Correlation == "" {
		t.Errorf("the audit has %+v, the worker %s", seen, w.Body)
	}
}
