package couch

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
)

// doubtSetup is a handler and an effector behind a gateway that can hold a write back.
type doubtSetup struct {
	*setup
	way      *client.Transport
	effector *docwrite.Replayer
	// hold makes the gateway keep the next write, and answer 502.
	hold atomic.Bool
	// down makes every request fail.
	down atomic.Bool
	// before, when set, sees every other request first, and may answer it.
	before func(r *http.Request) *http.Response

	mu   sync.Mutex
	held *http.Request
	// entry and outcome are those of the latest settlement.
	entry   leaseclient.Entry
	outcome leaseclient.Outcome
}

// newDoubtSetup returns a setup whose log carries documents of up to 100 bytes. With dies, the writes are
// settled as by another sidecar.
func newDoubtSetup(t *testing.T, dies bool, options ...func(*Options)) *doubtSetup {
	t.Helper()
	d := &doubtSetup{way: client.NewTransport(client.Options{})}
	t.Cleanup(d.way.CloseIdleConnections)
	pending := docwrite.NewPending()
	if dies {
		pending = nil
	}
	d.setup = newSetup(t, append(options, func(o *Options) { o.Upstream.Transport, o.Pending, o.MaxPayload = d, pending, 100 })...)
	d.effector = NewReplayer(ReplayerOptions{Upstream: client.Couch{URL: d.up, Transport: d}, Memos: d.memory, Pending: pending})
	d.gate.Settle = func(a *fence.Accepted) leaseclient.Outcome { return d.settle(fencetest.EntryOf(a)) }
	return d
}

// tooLong is a member that makes a document too long for the log of a [doubtSetup].
var tooLong = `"fill":"` + strings.Repeat("x", 100) + `"`

func gatewayResponse(status int, body string) *http.Response {
	return &http.Response{StatusCode: status, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(body)), ContentLength: -1}
}

// RoundTrip implements [http.RoundTripper].
func (d *doubtSetup) RoundTrip(r *http.Request) (*http.Response, error) {
	if (r.Method == http.MethodPut || strings.HasSuffix(r.URL.Path, "/_bulk_docs")) && d.hold.Swap(false) {
		body, err := io.ReadAll(r.Body)
		d.mu.Lock()
		defer d.mu.Unlock()
		d.held = r.Clone(d.t.Context())
		d.held.Body, d.held.GetBody = io.NopCloser(bytes.NewReader(body)), nil
		return gatewayResponse(502, `{"error":"gateway"}`), err
	}
	if d.down.Load() {
		return nil, io.ErrUnexpectedEOF
	}
	if d.before != nil {
		if res := d.before(r); res != nil {
			return res, nil
		}
	}
	return d.way.RoundTrip(r)
}

// inDoubt sends a write that the gateway holds back, and expects how settlement ends it.
func (d *doubtSetup) inDoubt(want leaseclient.Outcome, method, path, body string, header ...string) reply {
	d.t.Helper()
	d.hold.Store(true)
	r := d.via(method, path, body, header...)
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.outcome != want {
		d.t.Fatalf("%s %s ends as %q, want %q: %s", method, path, d.outcome, want, r.body)
	}
	return r
}

// arrives lets the write that was held back reach CouchDB, and expects a status.
func (d *doubtSetup) arrives(status int) {
	d.t.Helper()
	d.mu.Lock()
	defer d.mu.Unlock()
	if a, err := (&docwrite.Client{Couch: client.Couch{Transport: d.way}}).Send(d.held); err != nil || a.Status != status {
		d.t.Errorf("the late write gets %+v, want %d: %v", a, status, err)
	}
}

func (d *doubtSetup) settle(e leaseclient.Entry) leaseclient.Outcome {
	out, err := d.effector.Settle(d.t.Context(), []leaseclient.Entry{e}, fence.Claim{})
	if err != nil {
		d.t.Error(err)
		return leaseclient.OutcomeUnknown
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.entry, d.outcome = e, out[0]
	return out[0]
}

// redelivers expects the outcome of a delivery from quarantine.
func (d *doubtSetup) redelivers(want leaseclient.Outcome) {
	d.t.Helper()
	d.effector.Redeliver = true
	defer func() { d.effector.Redeliver = false }()
	if o := d.settle(d.entry); o != want {
		d.t.Fatalf("the delivery ends as %q, want %q", o, want)
	}
}

// requireValue expects the member v of a stored document.
func (s *setup) requireValue(path, v string) {
	s.t.Helper()
	if got := s.stored(path); got.member("v") != v {
		s.t.Errorf("want v %q, stored %.300s", v, got.body)
	}
}

// newUser creates a user with the password "x".
func (s *setup) newUser(name, role string) {
	s.t.Helper()
	at := s.direct + "/_users/org.couchdb.user:" + name
	s.do("PUT", s.direct+"/_users", "", nil)
	rev := s.must(s.do("PUT", at, fmt.Sprintf(`{"name":%q,"password":"x","roles":["member",%q],"type":"user"}`, name, role), nil), 201).member("rev")
	s.t.Cleanup(func() { s.do("DELETE", at+"?rev="+rev, "", nil) })
}

// member makes a user with a role, lets such users into the database, and returns the header of the login.
func (s *setup) member(role string) []string {
	s.t.Helper()
	name := s.db + role
	s.newUser(name, role)
	s.must(s.do("PUT", s.direct+"/"+s.db+"/_security", `{"members":{"roles":["member"]}}`, nil), 200)
	return []string{"Authorization", basicAuthHeader(name, "x")["Authorization"]}
}

func TestCreationInDoubtBlocksDeletion(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, true)
	rev := d.must(d.inDoubt(leaseclient.OutcomeConfirmed, "PUT", "/doc", `{"v":"first"}`), 201).member("rev")
	rev = d.must(d.via("PUT", "/doc?rev="+rev, `{"v":"second"}`), 201).member("rev")
	tombstone := `{"_id":"doc","_rev":"` + rev + `","_deleted":true}`
	for _, r := range []reply{d.via("DELETE", "/doc?rev="+rev, ""), d.via("PUT", "/doc", tombstone), d.via("POST", "/_bulk_docs", `{"docs":[`+tombstone+`]}`)} {
		assert.Equal(t, 503, r.code, r.body)
		assert.Contains(t, r.body, `"retryable":true`)
	}
	d.arrives(409)
	d.requireValue("/doc", "second")
	d.must(d.via("DELETE", "/other?rev="+d.via("PUT", "/other", `{}`).member("rev"), ""), 200)
	other := `{"_id":"row","_rev":"` + d.via("PUT", "/row", `{}`).member("rev") + `","_deleted":true}`
	assert.Empty(t, firstRow(t, d.via("POST", "/_bulk_docs", `{"docs":[`+other+`]}`)).member("error"), "another document of the database")
	d.memory.Expire()
	d.must(d.via("DELETE", "/doc?rev="+rev, ""), 200)
	d.requireCommitsEnded()
}

func TestLargeCreationInDoubtIsNeverReportedAsFailed(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, true)
	r := d.inDoubt(leaseclient.OutcomeQuarantined, "PUT", "/doc", `{`+tooLong+`}`)
	assert.Equal(t, "lease_outcome_unknown", r.member("code"), r.body)
	d.arrives(201)
	d.redelivers(leaseclient.OutcomeConfirmed)
	// A sidecar that lives still has the document.
	d = newDoubtSetup(t, false)
	d.must(d.inDoubt(leaseclient.OutcomeConfirmed, "PUT", "/doc", `{`+tooLong+`}`), 201)
	d.arrives(409)
}

func TestBulkInDoubtReportsWhatIsStored(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, false)
	d.installValidation(`function (n) { if (!n.v) throw {forbidden: 'no v'}; }`)
	r := d.must(d.inDoubt(leaseclient.OutcomeConfirmed, "POST", "/_bulk_docs", `{"docs":[{"_id":"bad"},{"_id":"good","v":"1"}]}`), 201)
	if want := `[{"id":"bad","error":"forbidden","reason":"no v"},{"ok":true,"id":"good","rev":"` + d.stored("/good").member("_rev") + "\"}]\n"; r.body != want {
		t.Errorf("%s, want %s", r.body, want)
	}
}

func TestSettlementFinishesForWritersOfTheRecommendedInstallation(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, true)
	function, err := os.ReadFile("../deploy/couchdb/writers.js")
	require.NoError(t, err)
	d.installValidation(string(function))
	d.inDoubt(leaseclient.OutcomeConfirmed, "PUT", "/sidecar", `{"v":"1"}`)
	d.inDoubt(leaseclient.OutcomeConfirmed, "PUT", "/worker", `{"v":"1"}`, d.member("fencerider-worker")...)
	d.inDoubt(leaseclient.OutcomeQuarantined, "PUT", "/reader", `{"v":"1"}`, d.member("fencerider-reader")...)
	d.requireValue("/sidecar", "1")
	d.requireValue("/worker", "1")
	d.must(d.stored("/reader"), 404)
}

func TestQuarantinedUpdateIsDeliveredOverItsBarrierOnly(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, true)
	d.installValidation(`function (n, o, user) { if (!user.name) throw {forbidden: 'log in'}; }`)
	login := d.member("worker")
	update := func(v string) {
		d.inDoubt(leaseclient.OutcomeQuarantined, "PUT", "/doc?rev="+d.stored("/doc").member("_rev"), `{"v":"`+v+`"}`, login...)
		d.arrives(409)
	}
	d.must(d.via("PUT", "/doc", `{"v":"1"}`), 201)
	update("2")
	d.requireValue("/doc", "1")
	d.redelivers(leaseclient.OutcomeConfirmed)
	d.redelivers(leaseclient.OutcomeConfirmed)
	d.requireValue("/doc", "2")
	update("3")
	d.must(d.via("PUT", "/doc?rev="+d.stored("/doc").member("_rev"), `{"v":"newer"}`), 201)
	d.redelivers(leaseclient.OutcomeRefused)
	d.requireValue("/doc", "newer")
}

func TestSettlementSurvivesExpiredWorkerCredentials(t *testing.T) {
	t.Parallel()
	for status, body := range map[int]string{
		401: `{"error":"unauthorized","reason":"exp not in future"}`,
		403: `{"error":"forbidden","reason":"Account is temporarily locked due to multiple authentication failures"}`,
	} {
		d := newDoubtSetup(t, false)
		login := d.member("worker")
		d.before = func(r *http.Request) *http.Response {
			if r.Method == http.MethodPut && r.Header.Get(login[0]) == login[1] {
				return gatewayResponse(status, body)
			}
			return nil
		}
		if r := d.must(d.inDoubt(leaseclient.OutcomeConfirmed, "PUT", "/doc", `{"v":"1"}`, login...), 201); r.header.Get("Set-Cookie") != "" {
			t.Error("the worker has got the session of the sidecar")
		}
		d.requireValue("/doc", "1")
	}
}

// TestSettlementOutlivesTheKeyOfAToken: CouchDB answers 400 to a token whose key has been replaced.
func TestSettlementOutlivesTheKeyOfAToken(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, false)
	login := d.member("worker")
	d.before = func(r *http.Request) *http.Response {
		if !d.hold.Load() && r.Header.Get(login[0]) == login[1] {
			return gatewayResponse(400, `{"error":"bad_request","reason":"Bad signature"}`)
		}
		return nil
	}
	d.must(d.inDoubt(leaseclient.OutcomeConfirmed, "PUT", "/doc", `{"v":"1"}`, login...), 201)
	d.requireValue("/doc", "1")
}

func TestBarrierNeverMakesALosingLeafWin(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, true)
	d.leaf("doc", "1-"+hashOf("f"), "", false, "")
	d.leaf("doc", "1-"+hashOf("0"), "", false, "")
	d.inDoubt(leaseclient.OutcomeQuarantined, "PUT", "/doc?rev=1-"+hashOf("0"), `{"_deleted":true,`+tooLong+`}`)
	if got := d.stored("/doc"); got.member("_rev") != "1-"+hashOf("f") {
		t.Errorf("stored %s", got.body)
	}
}

func TestBarrierThatFailsIsNoSuccess(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, true)
	d.installValidation(`function (n, o) { if (o && n.v === o.v) throw {forbidden: 'change it'}; }`)
	rev := d.must(d.via("PUT", "/doc", `{"v":"1"}`), 201).member("rev")
	r := d.inDoubt(leaseclient.OutcomeQuarantined, "PUT", "/doc?rev="+rev, `{"v":"2",`+tooLong+`}`)
	assert.Equal(t, "lease_outcome_unknown", r.member("code"), r.body)
	// The update is faster than its barrier.
	d = newDoubtSetup(t, true)
	rev = d.must(d.do("PUT", d.direct+"/"+d.db+"/doc", `{}`, nil), 201).member("rev")
	d.before = func(r *http.Request) *http.Response {
		if r.Method == http.MethodPut {
			d.arrives(201)
		}
		return nil
	}
	d.must(d.inDoubt(leaseclient.OutcomeConfirmed, "PUT", "/doc?rev="+rev, `{"v":"2",`+tooLong+`}`), 201)
	d.requireValue("/doc", "2")
}

func TestValidationThatThrowsAnythingIsAnsweredWithoutSettlement(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.installValidation(`function (n) { if (n.thrown) throw n.thrown; var e = new Error('no'); if (n.name) e.name = n.name; throw e; }`)
	for _, body := range []string{`{}`, `{"name":"Invalid"}`, `{"thrown":"no"}`, `{"thrown":{"invalid":"no"}}`, `{"thrown":{"error":"a","reason":"b"}}`, `{"thrown":5}`} {
		if want, got := s.do("PUT", s.direct+"/"+s.db+"/doc", body, nil), s.via("PUT", "/doc", body); want.code != got.code || want.body != got.body {
			t.Errorf("%s: directly %d %s, through the sidecar %d %s", body, want.code, want.body, got.code, got.body)
		}
	}
	if left := s.gate.Abandoned(); len(left) > 0 {
		t.Errorf("%d writes have held the lock up", len(left))
	}
}

// TestCreationsOfV020AreSettled: they bring their own revision along, and leave graves.
func TestCreationsOfV020AreSettled(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, true)
	ref, rev := fencetest.Ref("x", 5), "1-"+hashOf("a")
	entry := func(id string) leaseclient.Entry {
		effect := fmt.Appendf(nil, `{"v":1,"db":%q,"id":%q,"member":"fence"} {"asked":true,"as":%q}`+"\n"+`{"v":"1"}`, d.db, id, rev)
		return leaseclient.Entry{Commit: leaseclient.Commit{ID: "commit_a", Effect: effect}, LockKey: ref.LockKey, LeaseID: ref.LeaseID, Token: 5}
	}
	if o := d.settle(entry("open")); o != leaseclient.OutcomeConfirmed || d.stored("/open").member("_rev") != rev {
		t.Errorf("the settlement ends as %s, and the document is %s", o, d.stored("/open").body)
	}
	sum := func(text string) string { return fmt.Sprintf("%.16x", sha256.Sum256([]byte(text))) }
	for _, id := range []string{"aside", "free"} {
		d.leaf(id, "2-"+sum("4:bury11:quarantined34:"+rev), rev, true, stampText(5, 0, "barrier_"+sum("11:quarantined8:commit_a")))
	}
	if o := d.settle(entry("aside")); o != leaseclient.OutcomeQuarantined {
		t.Errorf("a buried creation is %s", o)
	}
	d.redelivers(leaseclient.OutcomeConfirmed)
	d.requireValue("/aside", "1")
	d.leases.Refs = []leaseclient.Ref{fencetest.Ref("y", 1)}
	d.must(d.via("PUT", "/free", `{}`), 201)
}

func TestTombstoneInDoubtOverATombstoneIsAConflict(t *testing.T) {
	t.Parallel()
	d := newDoubtSetup(t, false)
	d.leaf("doc", "1-"+hashOf("a"), "", true, "")
	d.must(d.inDoubt(leaseclient.OutcomeRefused, "PUT", "/doc", `{"_deleted":true}`), 409)
}
