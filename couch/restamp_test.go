package couch

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// restamper returns a restamper for the database of a setup.
func (s *setup) restamper(mod ...func(*RestamperOptions)) *Restamper {
	s.t.Helper()
	o := RestamperOptions{Upstream: clientOf(s.t, s.up), Gate: s.gate, StampPath: "fence", MaxPayload: 1 << 20, Timeout: 15 * time.Second, Logger: zap.NewNop()}
	for _, m := range mod {
		m(&o)
	}
	m := NewRestamper(o)
	return m
}

// read reads a document that must exist.
func (s *setup) read(m *Restamper, id string) *StoredDocument {
	s.t.Helper()
	d, err := m.Read(s.t.Context(), s.db, id)
	require.NoError(s.t, err, id)
	require.NotNil(s.t, d, id)
	return d
}

func TestRestampRewritesADocumentUnderAnotherLock(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	m := s.restamper()
	rev := s.must(s.via("PUT", "/doc", `{"n":1.50,"text":"\u00e9","z":{"a":[1,{}]}}`), 201).member("rev")
	rev = s.must(s.via("PUT", "/doc/a?rev="+rev, "attached", "Content-Type", "text/plain"), 201).member("rev")
	before := s.must(s.stored("/doc"), 200).body
	other := fencetest.Ref("y", 2)
	d := s.read(m, "doc")
	require.NotNil(t, d.Stamp, "%+v", d)
	require.NotEqual(t, other.LockKey, d.Stamp.LockKey, "%+v", d)
	require.NoError(t, d.Err, "%+v", d)
	require.Empty(t, d.Conflicts, "%+v", d)
	require.NoError(t, m.Restamp(t.Context(), s.db, d, other))
	st := s.stampOf("/doc")
	assert.Equal(t, other.LockKey, st.LockKey, "%+v", st)
	assert.Equal(t, uint64(2), st.Token, "%+v", st)
	assert.Equal(t, other.LeaseID, st.LeaseID, "%+v", st)
	same := func(body string) string {
		for _, member := range []string{"_rev", "fence", "_attachments"} {
			if o, err := parseForEdit([]byte(body)); err == nil {
				body = string(o.Without(member))
			}
		}
		return body
	}
	if after := s.must(s.stored("/doc"), 200).body; same(after) != same(before) || !strings.Contains(after, `"a":{`) {
		t.Errorf("%s, was %s", after, before)
	}
	a := s.must(s.stored("/doc/a"), 200)
	assert.Equal(t, "attached", a.body, "%+v", a)
	// After the move, the revision that was read before can no longer be written, not even under
	// the old lock.
	assert.ErrorIs(t, m.Restamp(t.Context(), s.db, d, fencetest.Ref("z", 9)), ErrChanged)
	s.refused(s.via("PUT", "/doc?rev="+s.read(m, "doc").rev.String(), `{}`), leaseclient.CodeLockMismatch)
	r := s.via("PUT", "/doc?rev="+rev, `{}`)
	if r.code != 403 {
		assert.Equal(t, 409, r.code, "%+v", r)
	}
	s.requireCommitsEnded()
}

func TestRestampOfUnstampedAndDeletedDocuments(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	m := s.restamper()
	s.must(s.do("PUT", s.direct+"/"+s.db+"/plain", `{"v":1}`, nil), 201)
	d := s.read(m, "plain")
	require.Nil(t, d.Stamp, "%+v", d)
	if err := m.Restamp(t.Context(), s.db, d, fencetest.Ref("y", 1)); assert.NoError(t, err) {
		assert.Equal(t, uint64(1), s.stampOf("/plain").Token)
	}
	rev := s.must(s.via("PUT", "/gone", `{}`), 201).member("rev")
	d = s.read(m, "gone")
	s.must(s.via("DELETE", "/gone?rev="+rev, ""), 200)
	assert.ErrorIs(t, m.Restamp(t.Context(), s.db, d, fencetest.Ref("y", 1)), ErrChanged)
	d, err := m.Read(t.Context(), s.db, "gone")
	assert.Nil(t, d)
	assert.NoError(t, err, "%v", d)
	s.must(s.do("PUT", s.direct+"/"+s.db+"/odd", `{"fence":7}`, nil), 201)
	d = s.read(m, "odd")
	assert.ErrorIs(t, d.Err, ErrUnreadable, "%+v", d)
	_, err = m.Read(t.Context(), s.db+"x", "odd")
	assert.Equal(t, leaseclient.CodeNotFound, leaseclient.CodeOf(err), "%v", err)
	s.requireCommitsEnded()
}

// TestRestampSettledByAnotherSidecar: the commit log has everything that a settler needs to finish the
// move, or to find out that it is no longer possible.
func TestRestampSettledByAnotherSidecar(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	e := NewReplayer(ReplayerOptions{Memos: s.memory, Upstream: clientOf(s.t, s.up)})
	var outcomes []leaseclient.Outcome
	s.gate.Bound = -1 // every commit is late at once, and so abandoned
	s.gate.Settle = func(a *fence.Accepted) leaseclient.Outcome {
		got, err := e.Settle(t.Context(), []leaseclient.Entry{fencetest.EntryOf(a)}, fence.Claim{})
		if err != nil || len(got) != 1 {
			t.Errorf("want one result of the settlement, got %v: %v", got, err)
			return leaseclient.OutcomeUnknown
		}
		outcomes = append(outcomes, got[0])
		return got[0]
	}
	m := s.restamper()
	old := fencetest.Ref("x", 50)
	ef := docwrite.Payload{Version: docwrite.PayloadVersion, Database: s.db, ID: "doc", StampPath: "fence", Doc: []byte(`{"n":1}`)}
	b, err := ef.Stamped(fence.Stamp{LockKey: old.LockKey, LeaseID: old.LeaseID, Token: old.Token, CommitID: "commit_old"})
	require.NoError(t, err)
	s.must(s.do("PUT", s.direct+"/"+s.db+"/doc", string(b), nil), 201)
	d := s.read(m, "doc")
	if err := m.Restamp(t.Context(), s.db, d, fencetest.Ref("y", 2)); assert.NoError(t, err) {
		assert.Equal(t, s.stampOf("/doc").LockKey, fencetest.Ref("y", 2).LockKey)
	}
	// A write of the old lock that is settled after the move finds the new stamp.
	ef.Rev, ef.Doc = d.rev.String(), []byte(`{"n":2}`)
	late, err := ef.Encode()
	require.NoError(t, err)
	entry := leaseclient.Entry{
		Commit:  leaseclient.Commit{ID: "commit_late", Kind: leaseclient.KindDocument, Target: docwrite.CommitTarget(s.db, "doc"), Effect: late},
		LockKey: old.LockKey, LeaseID: old.LeaseID, Token: 51,
	}
	if got, err := e.Settle(t.Context(), []leaseclient.Entry{entry}, fence.Claim{}); assert.NoError(t, err) {
		assert.Equal(t, leaseclient.OutcomeRefused, got[0], "%v", got)
	}
	// A document that was moved since it was read is not moved again.
	assert.ErrorIs(t, m.Restamp(t.Context(), s.db, d, fencetest.Ref("z", 1)), ErrChanged)
	assert.Equal(t, "[confirmed refused]", fmt.Sprint(outcomes))
	assert.Contains(t, s.must(s.stored("/doc"), 200).body, `"n":1`, "%v", outcomes)
	s.requireCommitsEnded()
}

func TestRestampWithGuardInstalled(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	m := s.restamper()
	s.must(s.via("PUT", "/doc", `{}`), 201)
	g := s.guarded(GuardOptions{})
	d := s.read(m, "doc")
	if err := m.Restamp(t.Context(), s.db, d, fencetest.Ref("y", 2)); assert.ErrorIs(t, err, ErrRefused) {
		assert.ErrorContains(t, err, "--shared")
	}
	_, err := g.Install(t.Context(), s.db, GuardOptions{StampPath: "fence", Shared: true})
	require.NoError(t, err)
	leasetest.AwaitValidation(t, s.db, func() error {
		return m.Restamp(t.Context(), s.db, d, fencetest.Ref("y", 2))
	})
	s.requireCommitsEnded()
}

// TestPagesOfLongDocuments: documents that are too long for one answer are read in smaller pages. A
// document that is too long by itself is reported.
func TestPagesOfLongDocuments(t *testing.T) {
	t.Parallel()
	const bound = 1 << 16
	ids := []string{"a", "b", "long", "y", "z"}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		q := r.URL.Query()
		if id := path.Base(r.URL.Path); id != "_all_docs" {
			body := fmt.Sprintf(`{"_id":%q,"_rev":"1-aa"}`, id)
			if id == "long" {
				body += strings.Repeat(" ", bound)
			}
			_, _ = io.WriteString(w, body)
			return
		}
		limit, _ := strconv.Atoi(q.Get("limit"))
		after := strings.Trim(q.Get("startkey"), `"`)
		var rows []string
		long := limit > 3
		for _, id := range ids {
			if id < after || len(rows) == limit {
				continue
			}
			rows = append(rows, fmt.Sprintf(`{"id":%q,"key":%q,"doc":{"_id":%q,"_rev":"1-aa"}}`, id, id, id))
			long = long || id == "long" && id != after
		}
		if long && q.Get("include_docs") != "" {
			_, _ = io.WriteString(w, strings.Repeat(" ", bound))
		}
		fmt.Fprintf(w, `{"rows":[%s]}`, strings.Join(rows, ","))
	}))
	t.Cleanup(srv.Close)
	u, err := url.Parse(srv.URL)
	require.NoError(t, err)
	m := NewRestamper(RestamperOptions{Upstream: clientOf(t, u), Gate: &fencetest.Gate{}, StampPath: "fence", MaxPayload: 1 << 20, Timeout: 15 * time.Second, Logger: zap.NewNop()})
	m.upstream.MaxDocument = bound
	var got []string
	after := ""
	for more := true; more; {
		docs, rest, err := m.Page(t.Context(), "db", after, 10)
		if err != nil || len(docs) == 0 {
			t.Fatalf("%v behind %q", err, after)
		}
		for _, d := range docs {
			after = d.ID
			got = append(got, d.ID)
			assert.Equal(t, d.ID == "long", errors.Is(d.Err, ErrTooLong), "%s: %v", d.ID, d.Err)
		}
		more = rest
	}
	assert.Equal(t, fmt.Sprint(ids), fmt.Sprint(got))
}

func TestPagesHaveEveryDocumentOnce(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	m := s.restamper()
	var want []string
	for i := range 23 {
		id := fmt.Sprintf("d-%02d", i)
		want = append(want, id)
		s.must(s.do("PUT", s.direct+"/"+s.db+"/"+id, `{}`, nil), 201)
	}
	for _, limit := range []int{1, 5, 23, 24} {
		var got []string
		after := ""
		for more := true; more; {
			docs, rest, err := m.Page(t.Context(), s.db, after, limit)
			if err != nil || len(docs) > limit || rest && len(docs) == 0 {
				t.Fatalf("%d documents, %v", len(docs), err)
			}
			for _, d := range docs {
				got = append(got, d.ID)
				after = d.ID
			}
			more = rest
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("pages of %d: %v", limit, got)
		}
	}
	// A page can begin behind a document that was deleted.
	d := s.read(m, "d-10")
	s.must(s.do("DELETE", s.direct+"/"+s.db+"/d-10?rev="+d.rev.String(), "", nil), 200)
	docs, _, err := m.Page(t.Context(), s.db, "d-10", 1)
	if assert.NoError(t, err) && assert.Len(t, docs, 1) {
		assert.Equal(t, "d-11", docs[0].ID, "%v", docs)
	}
	// The document that does not fit on one page comes first on the next one.
	if docs, more, err := m.Page(t.Context(), s.db, "d-10", 11); err != nil || len(docs) != 11 || !more {
		t.Errorf("%d documents, more: %v, %v", len(docs), more, err)
	}
	_, _, err = m.Page(t.Context(), s.db+"x", "", 1)
	assert.Equal(t, leaseclient.CodeNotFound, leaseclient.CodeOf(err), "%v", err)
}
