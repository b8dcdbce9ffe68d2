package couch

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// guard is a guard for the test's server.
func (s *setup) guard() *Guard {
	s.t.Helper()
	g := NewGuard(clientOf(s.t, s.up))
	return g
}

// guarded installs the guard in the test's database, and waits until CouchDB uses it.
func (s *setup) guarded(o GuardOptions) *Guard {
	s.t.Helper()
	g := s.guard()
	if o.StampPath == "" {
		o.StampPath = "fence"
	}
	if changed, err := g.Install(s.t.Context(), s.db, o); err != nil || !changed {
		s.t.Fatalf("install: %v %v", changed, err)
	}
	s.awaitRefusal(&fence.Stamp{}) // every guard refuses a stamp without a lease
	return g
}

// awaitRefusal waits until CouchDB refuses a new document with the stamp.
func (s *setup) awaitRefusal(st *fence.Stamp) {
	s.t.Helper()
	leasetest.AwaitValidation(s.t, s.db, func() bool {
		return s.writeDirectly(leaseclient.NewID("probe"), "", st).code == 403
	})
}

// writeDirectly writes a document directly to CouchDB, without the sidecar. With a nil stamp the document
// has none.
func (s *setup) writeDirectly(id, rev string, st *fence.Stamp) reply {
	s.t.Helper()
	doc := `{"round":true`
	if rev != "" {
		doc += `,"_rev":"` + rev + `"`
	}
	if st != nil {
		doc += `,"fence":` + string(st.Document())
	}
	return s.do("PUT", s.direct+"/"+s.db+"/"+id, doc+"}", nil)
}

func TestGuardRefusesWritesThatBypassTheSidecar(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.guarded(GuardOptions{})
	rev := s.must(s.via("PUT", "/doc", `{"v":1}`), 201).member("rev")
	rev = s.must(s.via("PUT", "/doc/a?rev="+rev, "x", "Content-Type", "text/plain"), 201).member("rev")
	stored := s.stampOf("/doc")
	with := func(change func(*fence.Stamp)) *fence.Stamp {
		st := stored
		st.CommitID = leaseclient.NewID("commit")
		change(&st)
		return &st
	}
	for name, tc := range map[string]struct {
		r    reply
		code string
	}{
		"a new document without a stamp": {s.writeDirectly("new", "", nil), "not_stamped"},
		"the next revision without one":  {s.writeDirectly("doc", rev, nil), "not_stamped"},
		"the stamp of the write before":  {s.writeDirectly("doc", rev, &stored), "not_stamped"},
		"a lower token":                  {s.writeDirectly("doc", rev, with(func(st *fence.Stamp) { st.Token = 4 })), "lease_lost"},
		"another lease with the token":   {s.writeDirectly("doc", rev, with(func(st *fence.Stamp) { st.LeaseID = "lease_other" })), "lease_lost"},
		"another lock":                   {s.writeDirectly("doc", rev, with(func(st *fence.Stamp) { st.LockKey, st.Token = "other", 99 })), "lock_mismatch"},
		"half a stamp":                   {s.writeDirectly("doc", rev, with(func(st *fence.Stamp) { st.LeaseID = "" })), "not_stamped"},
		"a deletion":                     {s.do("DELETE", s.direct+"/"+s.db+"/doc?rev="+rev, "", nil), "not_stamped"},
		"an attachment":                  {s.do("PUT", s.direct+"/"+s.db+"/doc/b?rev="+rev, "y", nil), "not_stamped"},
		"the end of an attachment":       {s.do("DELETE", s.direct+"/"+s.db+"/doc/a?rev="+rev, "", nil), "not_stamped"},
	} {
		assert.Equal(t, 403, tc.r.code, "%s: %s", name, tc.r.body)
		assert.Equal(t, "forbidden", tc.r.member("error"), "%s: %s", name, tc.r.body)
		assert.True(t, strings.HasPrefix(tc.r.member("reason"), tc.code+": "), "the text has the wrong beginning: %s: %s", name, tc.r.body)
	}
	rows := s.must(s.do("POST", s.direct+"/"+s.db+"/_bulk_docs", `{"docs":[{"_id":"bulk"}]}`, nil), 201)
	if !strings.Contains(rows.body, "not_stamped") {
		t.Errorf("rows %s", rows.body)
	}
	s.do("POST", s.direct+"/"+s.db+"/_bulk_docs", `{"new_edits":false,"docs":[{"_id":"doc","_rev":"9-`+hashOf("9")+`"}]}`, nil)
	if got := s.stored("/doc"); got.member("_rev") != rev || s.stored("/new").code != 404 || s.stored("/bulk").code != 404 {
		t.Errorf("stored %s", got.body)
	}
	// Writes through the sidecar are accepted, under the same lease and under later ones.
	rev = s.must(s.via("PUT", "/doc", `{"v":2,"_rev":"`+rev+`"}`), 201).member("rev")
	s.leases.Refs = []leaseclient.Ref{fencetest.Ref("x", 6)}
	rev = s.must(s.via("PUT", "/doc/c?rev="+rev, "z"), 201).member("rev")
	s.must(s.via("COPY", "/doc", "", "Destination", "copy"), 201)
	s.must(s.via("DELETE", "/doc?rev="+rev, ""), 200)
	s.must(s.via("PUT", "/doc", `{"v":3}`), 201)
	s.must(s.via("POST", "/_bulk_docs", `{"docs":[{"_id":"b"}]}`), 201)
	if s.stampOf("/doc").Token != 6 || s.stampOf("/b").Token != 6 {
		t.Error("stamps")
	}
	s.requireCommitsEnded()
}

func TestGuardAdoptsDocumentsThatHaveNoStamp(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	rev := s.must(s.writeDirectly("old", "", nil), 201).member("rev")
	g := s.guarded(GuardOptions{Adopt: true})
	rev = s.must(s.writeDirectly("old", rev, nil), 201).member("rev")
	s.must(s.writeDirectly("new", "", nil), 201)
	rev = s.must(s.via("PUT", "/old", `{"v":1,"_rev":"`+rev+`"}`), 201).member("rev")
	s.must(s.writeDirectly("old", rev, nil), 403)
	// Without Adopt, the first stamped write is accepted, and no other.
	changed, err := g.Install(t.Context(), s.db, GuardOptions{StampPath: "fence"})
	require.NoError(t, err)
	require.True(t, changed, "changed is false")
	s.awaitRefusal(nil)
	next := s.stored("/new").member("_rev")
	s.must(s.writeDirectly("new", next, nil), 403)
	s.must(s.via("PUT", "/new", `{"v":1,"_rev":"`+next+`"}`), 201)
	if s.stampOf("/new").Token != 5 {
		t.Error("stamp")
	}
}

func TestGuardOfSharedDocumentsAndLateWrites(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.guarded(GuardOptions{Shared: true, Late: true, SkewMS: 1000})
	now := time.Now().UnixMilli()
	ref := fencetest.Ref("x", 5)
	st := fence.Stamp{LockKey: ref.LockKey, LeaseID: ref.LeaseID, Token: 5, CommitID: "c1", AcceptedAt: leaseclient.StoreTime(now), NotAfter: leaseclient.StoreTime(now + 60_000)}
	rev := s.must(s.writeDirectly("doc", "", &st), 201).member("rev")
	other := st
	other.LockKey, other.Token, other.CommitID = "other", 2, "c2"
	rev = s.must(s.writeDirectly("doc", rev, &other), 201).member("rev")
	late := other
	late.CommitID, late.NotAfter = "c3", leaseclient.StoreTime(now-5000)
	r := s.must(s.writeDirectly("doc", rev, &late), 403)
	assert.True(t, strings.HasPrefix(r.member("reason"), "lease_lost: "), "the text has the wrong beginning: %s", r.body)
	if s.stored("/doc").member("_rev") != rev {
		t.Error("a late write is there")
	}
	// The stamps of barriers and of writes with streamed attachments have no time limit.
	timeless := `{"lock_key":"other","lease_id":"` + ref.LeaseID + `","fencing_token":2,"commit_id":"c4"}`
	s.must(s.do("PUT", s.direct+"/"+s.db+"/doc?rev="+rev, `{"fence":`+timeless+`}`, nil), 201)
}

func TestGuardIsInstalledOnceAndRemoved(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	g := s.guarded(GuardOptions{})
	state := func(want string) {
		t.Helper()
		st, err := g.Status(t.Context(), s.db)
		if err != nil || st.State != want {
			t.Errorf("state %+v %v, want %s", st, err, want)
		}
	}
	state(GuardCurrent)
	if changed, err := g.Install(t.Context(), s.db, GuardOptions{StampPath: "fence"}); err != nil || changed {
		t.Errorf("installed twice: %v %v", changed, err)
	}
	path := s.direct + "/" + s.db + "/" + GuardDocument
	doc := s.must(s.do("GET", path, "", nil), 200).body
	s.must(s.do("PUT", path, strings.Replace(doc, "function refuse", "function  refuse", 1), nil), 201)
	state(GuardOutdated)
	if changed, err := g.Install(t.Context(), s.db, GuardOptions{StampPath: "fence"}); err != nil || !changed {
		t.Errorf("not brought up to date: %v %v", changed, err)
	}
	state(GuardCurrent)
	if removed, err := g.Remove(t.Context(), s.db); err != nil || !removed {
		t.Errorf("remove: %v %v", removed, err)
	}
	state(GuardAbsent)
	if removed, err := g.Remove(t.Context(), s.db); err != nil || removed {
		t.Errorf("removed twice: %v %v", removed, err)
	}
	s.must(s.do("PUT", path, `{"language":"javascript"}`, nil), 201)
	state(GuardForeign)
	if _, err := g.Install(t.Context(), s.db, GuardOptions{StampPath: "fence"}); leaseclient.CodeOf(err) != leaseclient.CodeConflict {
		t.Errorf("a foreign document was replaced: %v", err)
	}
	if _, err := g.Remove(t.Context(), s.db); leaseclient.CodeOf(err) != leaseclient.CodeConflict {
		t.Errorf("a foreign document was removed: %v", err)
	}
	_, err := g.Status(t.Context(), "no-such-database")
	assert.Equal(t, leaseclient.CodeNotFound, leaseclient.CodeOf(err), "%v", err)
	for _, o := range []GuardOptions{{}, {StampPath: "_x"}, {StampPath: "fence", SkewMS: -1}, {StampPath: "fence", SkewMS: MaxGuardSkew.Milliseconds() + 1}} {
		_, err := g.Install(t.Context(), s.db, o)
		assert.Equal(t, leaseclient.CodeInvalid, leaseclient.CodeOf(err), "%+v: %v", o, err)
	}
}

func TestNoPolicyLetsAWorkerWriteTheGuardOrTheSidecarsDatabases(t *testing.T) {
	t.Parallel()
	s := newSetup(t, func(o *Options) { o.Reserved = []string{"", "audit"} })
	p, err := policy.Parse([]byte(`
version: 1
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
couch:
  unmatched: pass
  rules:
    - {database: `+s.db+`, documents: "_design/*", identity: {target_id: x}}
    - {database: audit, fence: off}
`), policy.ParseOptions{})
	require.NoError(t, err)
	s.policy = p
	guard := "/" + GuardDocument
	s.must(s.via("PUT", "/_design/other", `{}`), 201)
	for _, r := range []reply{
		s.via("PUT", guard, `{}`), s.via("PUT", "/_design%2Ffencerider-guard", `{}`), s.via("DELETE", guard+"?rev=1-a", ""),
		s.via("PUT", guard+"/att", "x"), s.via("COPY", "/_design/other", "", "Destination", "_design/fencerider-guard"), s.via("POST", "", `{"_id":"`+GuardDocument+`"}`),
		s.do("PUT", s.url+"/audit/doc", `{}`, nil), s.do("POST", s.url+"/audit/_bulk_docs", `{"docs":[]}`, nil), s.do("DELETE", s.url+"/audit", "", nil),
		s.do("PUT", s.url+"/%61udit/_local/x", `{}`, nil), s.do("POST", s.url+"/audit/_purge", `{}`, nil),
	} {
		s.refused(r, leaseclient.CodeUnsupported)
	}
	if rows := s.must(s.via("POST", "/_bulk_docs", fmt.Sprintf(`{"docs":[{"_id":%q}]}`, GuardDocument)), 201); !strings.Contains(rows.body, "operation_not_fenced") {
		t.Errorf("rows %s", rows.body)
	}
	if s.stored(guard).code != 404 {
		t.Error("the guard was written")
	}
}
