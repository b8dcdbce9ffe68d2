package docwrite

import (
	"io"
	"net/http"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/couchtest"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
)

// inDoubtWrite is an accepted creation of the user bob that has not reached CouchDB.
type inDoubtWrite struct {
	server   couchtest.Server
	gate     fencetest.Gate
	writer   *Writer
	effector *Replayer
	write    *Write
	// writers are the users that have sent a document.
	writers []string
}

// newInDoubtWrite accepts the creation with an arrival bound; a negative one has passed.
func newInDoubtWrite(t *testing.T, id string, bound time.Duration) *inDoubtWrite {
	t.Helper()
	d := &inDoubtWrite{server: couchtest.Server{Rule: couchtest.Anybody, Docs: map[string]*couchtest.Document{}}, gate: fencetest.Gate{Bound: bound}}
	client, memory, pending := &Client{Couch: client.Couch{URL: &url.URL{}, Transport: d}}, &fencetest.MemoStore{}, NewPending()
	d.writer = &Writer{Client: client, Gate: &d.gate, Cache: NewCache(), Memos: memory, Pending: pending, MaxPayload: 1 << 10}
	d.effector = &Replayer{Client: client, Login: login("admin"), Memos: memory, Pending: pending, Logger: zap.NewNop()}
	d.write = &Write{
		Payload: Payload{Database: "db", ID: id, StampPath: "fence", Doc: []byte(`{}`), Plan: Plan{Checked: true}},
		Ref:     fencetest.Ref("x", 5), Commit: leaseclient.Commit{ID: "commit_a"}, Login: login("bob"),
	}
	d.gate.Settle = func(a *fence.Accepted) leaseclient.Outcome {
		out, err := d.effector.Settle(t.Context(), []leaseclient.Entry{fencetest.EntryOf(a)}, fence.Claim{})
		require.NoError(t, err)
		return out[0]
	}
	require.NoError(t, d.writer.Accept(t.Context(), d.write))
	return d
}

// RoundTrip implements [http.RoundTripper].
func (d *inDoubtWrite) RoundTrip(r *http.Request) (_ *http.Response, err error) {
	var body []byte
	if r.Body != nil {
		body, err = io.ReadAll(r.Body)
	}
	user, _, _ := r.BasicAuth()
	if r.Method == http.MethodPut {
		d.writers = append(d.writers, user)
	}
	return d.server.Serve(r.Method, r.URL, user, body), err
}

// created finishes the write with an answer of CouchDB, and expects that the worker is told 201.
func (d *inDoubtWrite) created(t *testing.T, answer *Response) {
	t.Helper()
	a, err := d.writer.finish(t.Context(), d.write, answer)
	if o, _ := d.gate.Outcome(d.write.Commit.ID); o != leaseclient.OutcomeConfirmed || a == nil || a.Status != http.StatusCreated {
		t.Errorf("the commit ends as %q, and the worker is told %+v, %v", o, a, err)
	}
}

func TestWriteWithoutResponseIsReplayedWithWorkerCredentials(t *testing.T) {
	d := newInDoubtWrite(t, "doc", time.Hour)
	d.created(t, nil)
	if !slices.Equal(d.writers, []string{"bob"}) {
		t.Errorf("written by %q", d.writers)
	}
}

// TestRefusalAfterTheTimeLimitIsComparedWithTheDocument has a settler repeat the write before CouchDB refuses
// the first request.
func TestRefusalAfterTheTimeLimitIsComparedWithTheDocument(t *testing.T) {
	d := newInDoubtWrite(t, "doc", -1)
	d.gate.Settle(d.write.Accepted)
	d.created(t, &Response{Status: http.StatusForbidden, Body: []byte(`{"error":"forbidden","reason":"written before"}`)})
}

func TestWriteThatCouchDBHasNotReadIsCancelled(t *testing.T) {
	for _, status := range []int{http.StatusUnauthorized, http.StatusTooEarly, http.StatusTooManyRequests} {
		d := newInDoubtWrite(t, "doc", time.Hour)
		a, err := d.writer.finish(t.Context(), d.write, &Response{Status: status})
		if o, _ := d.gate.Outcome(d.write.Commit.ID); o != leaseclient.OutcomeCancelled || a == nil || a.Status != status {
			t.Errorf("after %d the commit ends as %q, and the worker is told %+v, %v", status, o, a, err)
		}
	}
}

func TestSettlementWritesNoDesignDocumentOfAnotherUser(t *testing.T) {
	for id, want := range map[string]leaseclient.Outcome{"doc": leaseclient.OutcomeConfirmed, "_design/d": leaseclient.OutcomeQuarantined} {
		d := newInDoubtWrite(t, id, time.Hour)
		if got := d.gate.Settle(d.write.Accepted); got != want {
			t.Errorf("%s ends as %q, want %q", id, got, want)
		}
	}
}

func TestSettlementReplaysEveryWriteOfItsOwnUser(t *testing.T) {
	d := newInDoubtWrite(t, "doc", time.Hour)
	d.server.Rule, d.effector.Login, d.writer.SidecarAuth = couchtest.OnlyBob, login("bob"), login("bob").Get("Authorization")
	require.NoError(t, d.writer.Accept(t.Context(), d.write))
	if got := d.gate.Settle(d.write.Accepted); got != leaseclient.OutcomeConfirmed {
		t.Errorf("the commit ends as %q", got)
	}
}
