package docwrite

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"path"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/couchtest"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
)

// fixture is a writer and an effector in front of a model of CouchDB, in virtual time. The scene is also
// their transport, their memory and the clock of their cache.
type fixture struct {
	t        *testing.T
	start    time.Time
	gate     fencetest.Gate
	writer   *Writer
	effector *Replayer
	// before, when set, sees every request first. It may wait, and it may answer the request.
	before func(call string, body []byte) *http.Response

	mu     sync.Mutex
	server couchtest.Server
	// calls has the method and the last part of the path of each request.
	calls []string
	memos map[[2]string]memo
}

// memo is a text of the [MemoStore], with its end.
type memo struct {
	text  string
	until time.Time
}

// withFixture runs a test in a new scene.
func withFixture(t *testing.T, f func(t *testing.T, s *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &fixture{
			t: t, start: time.Now(), gate: fencetest.Gate{Bound: time.Hour}, memos: map[[2]string]memo{},
			server: couchtest.Server{Rule: couchtest.Anybody, Docs: map[string]*couchtest.Document{}},
		}
		client, pending := &Client{Couch: client.Couch{URL: &url.URL{}, Transport: s}}, NewPending()
		s.writer = &Writer{Client: client, Gate: &s.gate, Cache: NewCache(), Memos: s, Pending: pending, MaxPayload: 1 << 10}
		s.writer.Cache.clock = s
		s.effector = &Replayer{Client: client, Login: login("admin"), Memos: s, Pending: pending, Logger: zap.NewNop()}
		s.gate.Settle = s.settle
		f(t, s)
	})
}

// Boot implements [leaseclient.Clock].
func (s *fixture) Boot() time.Duration { return time.Since(s.start) }

// RoundTrip implements [http.RoundTripper]. A request whose body fails does not arrive.
func (s *fixture) RoundTrip(r *http.Request) (_ *http.Response, err error) {
	var body []byte
	if r.Body != nil {
		if body, err = io.ReadAll(r.Body); err != nil {
			return nil, err
		}
	}
	call := r.Method + " " + path.Base(r.URL.Path)
	s.mu.Lock()
	s.calls = append(s.calls, call)
	s.mu.Unlock()
	if s.before != nil {
		if res := s.before(call, body); res != nil {
			return res, nil
		}
	}
	user, _, _ := r.BasicAuth()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.server.Serve(r.Method, r.URL, user, body), nil
}

// Memo implements [MemoStore].
func (s *fixture) Memo(ctx context.Context, scope, name string) (string, error) {
	return s.KeepMemo(ctx, scope, name, "", 0)
}

// HasMemos implements [MemoStore].
func (s *fixture) HasMemos(_ context.Context, scope string) (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, m := range s.memos {
		if key[0] == scope && m.text != "" && time.Now().Before(m.until) {
			return true, nil
		}
	}
	return false, nil
}

// KeepMemo implements [MemoStore].
func (s *fixture) KeepMemo(ctx context.Context, scope, name, text string, keep time.Duration) (string, error) {
	return s.ReplaceMemo(ctx, scope, name, "", text, keep)
}

// ReplaceMemo implements [MemoStore].
func (s *fixture) ReplaceMemo(_ context.Context, scope, name, old, text string, keep time.Duration) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m := s.memos[[2]string{scope, name}]; time.Now().Before(m.until) {
		if m.text == old {
			s.memos[[2]string{scope, name}] = memo{text, time.Now().Add(keep)}
		}
		return m.text, nil
	}
	s.memos[[2]string{scope, name}] = memo{text, time.Now().Add(keep)}
	return "", nil
}

// Outcome implements [MemoStore].
func (s *fixture) Outcome(_ context.Context, _, commitID string) (leaseclient.Outcome, error) {
	if o, ended := s.gate.Outcome(commitID); ended {
		return o, nil
	}
	for _, batch := range s.gate.Begun() {
		if batch[0].ID == commitID {
			return leaseclient.OutcomeUnknown, nil
		}
	}
	return "", nil
}

// settle makes one attempt at the settlement of a commit. The outcome is unknown where the attempt fails.
func (s *fixture) settle(a *fence.Accepted) leaseclient.Outcome {
	out, err := s.effector.Settle(s.t.Context(), []leaseclient.Entry{fencetest.EntryOf(a)}, fence.Claim{})
	if err != nil {
		return leaseclient.OutcomeUnknown
	}
	return out[0]
}

// bobsWrite returns a write of the user bob under the token 5.
func bobsWrite(id, rev, doc string) *Write {
	return &Write{
		Payload: Payload{Database: "db", ID: id, Rev: rev, StampPath: "fence", Doc: []byte(doc)}, Deletes: strings.Contains(doc, "_deleted"),
		Ref: fencetest.Ref("x", 5), Commit: leaseclient.Commit{ID: leaseclient.NewID("commit")}, Login: login("bob"), Header: login("bob"),
	}
}

// do makes a write, and returns the status of the answer or the code of the error.
func (s *fixture) do(x *Write) string {
	a, err := s.writer.Do(s.t.Context(), x)
	if a == nil {
		return string(leaseclient.CodeOf(err))
	}
	return http.StatusText(a.Status)
}

// expect makes a write, and checks the result of [fixture.do].
func (s *fixture) expect(x *Write, want string) {
	s.t.Helper()
	if got := s.do(x); got != want {
		s.t.Fatalf("after %s the write of %s gets %q, want %q", s.Boot(), x.ID, got, want)
	}
}

// accepted returns a write that the gate has accepted, and that was not sent.
func (s *fixture) accepted(x *Write) *Write {
	s.t.Helper()
	require.NoError(s.t, s.writer.CheckStored(s.t.Context(), x))
	require.NoError(s.t, s.writer.Accept(s.t.Context(), x))
	return x
}

// stored creates a document without a sidecar, and returns its revision.
func (s *fixture) stored(id string) string {
	s.server.Put(id, "bob", false, []byte(`{"v":"old"}`))
	return s.server.Docs[id].Winner().Rev
}

// fails answers the next n requests of one kind with an error.
func (s *fixture) fails(call string, n, status int, word, reason string) {
	s.before = func(got string, _ []byte) *http.Response {
		if got != call || n == 0 {
			return nil
		}
		n--
		return couchtest.Error(status, word, reason)
	}
}

// requests returns the requests since its last call.
func (s *fixture) requests() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	calls := strings.Join(s.calls, ", ")
	s.calls = nil
	return calls
}
