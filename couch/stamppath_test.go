package couch

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// inExtensions is where the policy of these tests puts the stamp.
var inExtensions = policy.NewStampPath("extensions", "fence")

// pathSetup is a database whose documents carry the stamp in extensions.fence. A validation
// function allows no unknown field at their top, and the guard is installed.
func pathSetup(t *testing.T) *setup {
	t.Helper()
	s := newSetup(t)
	s.pathPolicy("")
	s.must(s.do("PUT", s.direct+"/"+s.db+"/_design/schema", `{"validate_doc_update":"function (doc) { for (var k in doc) { if (k.charAt(0) !== '_' && k !== 'n' && k !== 'extensions') { throw({forbidden: 'unknown field ' + k}); } } }"}`, nil), 201)
	s.guarded(GuardOptions{StampPath: inExtensions})
	return s
}

// pathPolicy is a policy of version 2 with the stamp in extensions.fence.
func (s *setup) pathPolicy(more string) {
	s.t.Helper()
	p, err := policy.Parse([]byte("version: 2\ndefaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}\ncouch:\n  stamp: extensions.fence\n  rules: [{database: "+s.db+", identity: {target_id: x}}]\n"+more), policy.ParseOptions{})
	require.NoError(s.t, err)
	s.policy = p
}

// extensionsOf reads the extensions of a stored revision, and the stamp in them.
func (s *setup) extensionsOf(path string) (map[string]json.RawMessage, fence.Stamp) {
	s.t.Helper()
	var doc struct {
		Extensions map[string]json.RawMessage `json:"extensions"`
		Fence      json.RawMessage            `json:"fence"`
	}
	r := s.must(s.stored(path), 200)
	require.NoError(s.t, json.Unmarshal([]byte(r.body), &doc))
	st, err := fence.ParseDocument(doc.Extensions["fence"])
	if err != nil || doc.Fence != nil {
		s.t.Fatalf("%s: %v in %s", path, err, r.body)
	}
	return doc.Extensions, st
}

func TestNestedStamp(t *testing.T) {
	t.Parallel()
	s := pathSetup(t)
	rev := s.must(s.via("PUT", "/doc", `{"n":1}`), 201).member("rev")
	_, first := s.extensionsOf("/doc")
	s.must(s.via("PUT", "/doc", `{"n":2,"extensions":{"mine":{"fence":1}},"_rev":"`+rev+`"}`), 201)
	rest, st := s.extensionsOf("/doc")
	assert.Equal(t, `{"fence":1}`, string(rest["mine"]), "%+v", st)
	assert.NotEqual(t, first.CommitID, st.CommitID, "%s %+v", rest["mine"], st)
	// A worker writes back the document that it has read, with the old stamp in it.
	read := s.must(s.via("GET", "/doc", ""), 200).body
	rev = s.must(s.via("PUT", "/doc", read), 201).member("rev")
	if _, st := s.extensionsOf("/doc"); strings.Contains(read, st.CommitID) {
		t.Error("the old stamp stayed")
	}
	rev = s.must(s.via("PUT", "/doc/small?rev="+rev, "x", "Content-Type", "text/plain"), 201).member("rev")
	rev = s.must(s.via("PUT", "/doc/large?rev="+rev, strings.Repeat("x", maxInline+1), "Content-Type", "text/plain"), 201).member("rev")
	if rest, _ := s.extensionsOf("/doc"); rest["mine"] == nil {
		t.Error("an attachment took the extensions away")
	}
	rev = s.must(s.via("DELETE", "/doc/small?rev="+rev, ""), 200).member("rev")
	s.must(s.via("COPY", "/doc", "", "Destination", "copy"), 201)
	if _, st := s.extensionsOf("/copy"); strings.Contains(s.stored("/doc").body, st.CommitID) {
		t.Error("the copy has the stamp of its source")
	}
	made := s.must(s.via("POST", "", `{"_id":"post","extensions":{}}`), 201).member("rev")
	s.extensionsOf("/post")
	rows := s.must(s.via("POST", "/_bulk_docs", fmt.Sprintf(`{"docs":[{"_id":"b1"},{"_id":"b2","extensions":{"a":1}},{"_id":"post","_rev":%q,"_deleted":true}]}`, made)), 201).body
	if strings.Contains(rows, "error") {
		t.Errorf("rows %s", rows)
	}
	s.extensionsOf("/b1")
	s.extensionsOf("/b2")
	gone := s.must(s.via("DELETE", "/doc?rev="+rev, ""), 200).member("rev")
	if _, st := s.extensionsOf("/doc?rev=" + gone); st.Token != 5 {
		t.Errorf("tombstone %+v", st)
	}
	s.must(s.via("PUT", "/doc", `{"n":3}`), 201)
	// The stamp is found at its path: a later lease has written the document.
	s.leases.Refs = []leaseclient.Ref{fencetest.Ref("x", 4)}
	s.refused(s.via("PUT", "/doc", s.stored("/doc").body), leaseclient.CodeLost)
	s.refused(s.via("POST", "", `{"_id":"post"}`), leaseclient.CodeLost)
	s.requireCommitsEnded()
}

func TestDocumentThatCannotCarryANestedStamp(t *testing.T) {
	t.Parallel()
	s := pathSetup(t)
	rev := s.must(s.via("PUT", "/doc", `{"n":1}`), 201).member("rev")
	begun := len(s.gate.Begun())
	for _, extensions := range []string{`5`, `null`, `[]`, `"x"`} {
		doc := fmt.Sprintf(`{"_id":"doc","_rev":%q,"extensions":%s}`, rev, extensions)
		r := s.via("PUT", "/doc", doc)
		s.refused(r, leaseclient.CodePolicyDenied)
		if !strings.Contains(r.member("reason"), `"extensions"`) || !strings.Contains(r.member("reason"), "couch.stamp") {
			t.Errorf("reason %s", r.body)
		}
		s.refused(s.via("POST", "", doc), leaseclient.CodePolicyDenied)
		if rows := s.must(s.via("POST", "/_bulk_docs", `{"docs":[`+doc+`]}`), 201).body; !strings.Contains(rows, "policy_denied: ") {
			t.Errorf("rows %s", rows)
		}
	}
	if now := s.stored("/doc").member("_rev"); len(s.gate.Begun()) != begun || now != rev {
		t.Errorf("something was accepted, and %s is stored", now)
	}
	if rows := s.must(s.via("POST", "/_bulk_docs", `{"docs":[{"_id":"good"},{"_id":"bad","extensions":1}]}`), 201).body; strings.Count(rows, "error") != 1 {
		t.Errorf("rows %s", rows)
	}
	s.extensionsOf("/good")
	s.requireCommitsEnded()
}

func TestObservedDocumentThatCannotCarryAStampIsReported(t *testing.T) {
	t.Parallel()
	var seen []fence.WriteResult
	s := newSetup(t, func(o *Options) {
		observing(o, false)
		o.OnResult = func(v fence.WriteResult) { seen = append(seen, v) }
	})
	s.pathPolicy("")
	s.must(s.via("PUT", "/doc", `{"extensions":5}`), 201)
	s.must(s.via("POST", "/_bulk_docs", `{"docs":[{"_id":"bulk","extensions":5},{"_id":"good"}]}`), 201)
	if len(seen) != 3 || seen[0].Code != leaseclient.CodePolicyDenied || !seen[0].Observed || seen[1].Code != leaseclient.CodePolicyDenied || seen[2].Observed {
		t.Errorf("told %+v", seen)
	}
}

func TestGuardReadsNestedStamp(t *testing.T) {
	t.Parallel()
	s := pathSetup(t)
	rev := s.must(s.via("PUT", "/doc", `{"n":1}`), 201).member("rev")
	_, st := s.extensionsOf("/doc")
	write := func(id, rev string, st *fence.Stamp) reply {
		body := `{"n":2}`
		if st != nil {
			body = `{"extensions":{"fence":` + string(st.Document()) + `}}`
		}
		if rev != "" {
			id += "?rev=" + rev
		}
		return s.do("PUT", s.direct+"/"+s.db+"/"+id, body, nil)
	}
	low, other := st, st
	low.CommitID, low.Token = "commit_low", 4
	other.CommitID, other.LockKey = "commit_other", "other"
	for name, tc := range map[string]struct {
		r    reply
		code string
	}{
		"a new document without a stamp":   {write("new", "", nil), "not_stamped"},
		"no stamp":                         {write("doc", rev, nil), "not_stamped"},
		"the stamp of the write before":    {write("doc", rev, &st), "not_stamped"},
		"a lower token":                    {write("doc", rev, &low), "lease_lost"},
		"another lock":                     {write("doc", rev, &other), "lock_mismatch"},
		"a stamp at the top":               {s.writeDirectly("doc", rev, &st), "not_stamped"},
		"something else where the path is": {s.do("PUT", s.direct+"/"+s.db+"/new", `{"extensions":null}`, nil), "not_stamped"},
	} {
		assert.Equal(t, 403, tc.r.code, "%s: %s", name, tc.r.body)
		assert.True(t, strings.HasPrefix(tc.r.member("reason"), tc.code+": "), "the text has the wrong beginning: %s: %s", name, tc.r.body)
	}
	g := s.guard()
	if st, err := g.Status(t.Context(), s.db); assert.NoError(t, err) {
		assert.Equal(t, GuardCurrent, st.State, "%+v", st)
		assert.Equal(t, inExtensions, st.Options.StampPath, "%+v", st)
	}
	if changed, err := g.Install(t.Context(), s.db, GuardOptions{StampPath: inExtensions}); err != nil || changed {
		t.Errorf("installed twice: %v", err)
	}
}

func TestSettlementAndRestampWithNestedStamps(t *testing.T) {
	t.Parallel()
	s := pathSetup(t)
	e := NewReplayer(ReplayerOptions{Memos: s.memory, Upstream: clientOf(s.t, s.up), StampPath: func() policy.StampPath { return "fence" }})
	ref := fencetest.Ref("x", 5)
	settle := func(id, rev, doc string, token uint64) leaseclient.Outcome {
		t.Helper()
		b, err := docwrite.Payload{Version: docwrite.PayloadVersion, Database: s.db, ID: "doc", Rev: rev, StampPath: inExtensions, Doc: []byte(doc)}.Encode()
		require.NoError(t, err)
		out, err := e.Settle(t.Context(), []leaseclient.Entry{{
			Commit:  leaseclient.Commit{ID: id, Kind: leaseclient.KindDocument, Target: docwrite.CommitTarget(s.db, "doc"), Effect: b},
			LockKey: ref.LockKey, LeaseID: fmt.Sprintf("lease_x_%d", token), Token: token, AcceptedAt: 1, NotAfter: 2,
		}}, fence.Claim{})
		require.NoError(t, err, "%v", out)
		require.Len(t, out, 1)
		return out[0]
	}
	for range 2 {
		if o := settle("commit_a", "", `{"n":1,"extensions":{"mine":1}}`, 5); o != leaseclient.OutcomeConfirmed {
			t.Fatalf("creation: %s", o)
		}
	}
	rest, st := s.extensionsOf("/doc")
	rev := s.stored("/doc").member("_rev")
	if st.CommitID != "commit_a" || rest["mine"] == nil || !strings.HasPrefix(rev, "1-") {
		t.Errorf("created %+v as %s", st, rev)
	}
	// The guard refuses the barrier of an earlier lease, too.
	if o := settle("commit_b", rev, `{"n":2}`, 4); o != leaseclient.OutcomeQuarantined {
		t.Errorf("lower token: %s", o)
	}
	if rest, st := s.extensionsOf("/doc"); st.CommitID == "commit_b" || rest["mine"] == nil {
		t.Errorf("the barrier has changed the content, or is none: %+v", st)
	}
	m := s.restamper(func(o *RestamperOptions) { o.StampPath = inExtensions })
	d := s.read(m, "doc")
	require.NotNil(t, d.Stamp, "%+v", d)
	require.NoError(t, d.Err, "%+v", d)
	s.guarded(GuardOptions{StampPath: inExtensions, Shared: true})
	other := fencetest.Ref("y", 2)
	leasetest.AwaitValidation(t, s.db, func() bool { return m.Restamp(t.Context(), s.db, s.read(m, "doc"), other) == nil })
	if rest, st := s.extensionsOf("/doc"); st.LockKey != other.LockKey || rest["mine"] == nil {
		t.Errorf("moved to %+v", st)
	}
}

func TestDotInTheNameOfTheStampOfVersion1(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.parsePolicy("  stamp: extensions.fence\n  rules: [{database: DB, identity: {target_id: x}}]\n")
	s.must(s.via("PUT", "/doc", `{"extensions":5}`), 201)
	if body := s.stored("/doc").body; !strings.Contains(body, `"extensions.fence":{"lock_key"`) || !strings.Contains(body, `"extensions":5`) {
		t.Errorf("stored %s", body)
	}
	s.requireCommitsEnded()
}

func TestNestedStampIsHidden(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.pathPolicy("  stamp_on_reads: hide\n")
	s.must(s.via("PUT", "/doc", `{"extensions":{"mine":1}}`), 201)
	read := s.must(s.via("GET", "/doc", ""), 200).body
	if strings.Contains(read, "lock_key") || !strings.Contains(read, `"extensions":{"mine":1}`) {
		t.Errorf("read %s", read)
	}
	s.must(s.via("PUT", "/doc", read), 201)
	s.extensionsOf("/doc")
	s.requireCommitsEnded()
}
