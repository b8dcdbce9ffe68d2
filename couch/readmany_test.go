package couch

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
)

// plainDocuments is the number of documents with one leaf that makes the sidecar use _bulk_get.
const plainDocuments = 10

var firstRev, secondRev = "1-" + hashOf("a"), "2-" + hashOf("b")

// bulkReader is a handler in front of the real server, whose database has plain documents under the test's lease.
type bulkReader struct {
	*setup
	// endpoints has the last segment of each request that CouchDB has responded to.
	endpoints sync.Map
}

// newBulkReader returns a handler for which change, if set, sees each response of CouchDB.
func newBulkReader(t *testing.T, partitioned bool, change func(s *setup, endpoint string, res *http.Response)) *bulkReader {
	t.Helper()
	r := &bulkReader{}
	r.setup = setupAt(t, modifyingProxy(t, couchURL(t), func(res *http.Response) {
		endpoint := path.Base(res.Request.URL.Path)
		r.endpoints.Store(endpoint, true)
		if change != nil {
			change(r.setup, endpoint, res)
		}
	}))
	if partitioned {
		r.must(r.do("DELETE", r.direct+"/"+r.db, "", nil), 200)
		r.db += "-partitioned"
		r.must(r.do("PUT", r.direct+"/"+r.db+"?q=2&partitioned=true", "", nil), 201)
	}
	for i := range plainDocuments {
		r.leaf(fmt.Sprint("p:plain", i), firstRev, "", false, stampText(5, 1, "own"))
	}
	return r
}

func (r *bulkReader) requested(endpoint string) bool {
	_, found := r.endpoints.Load(endpoint)
	return found
}

// withPlain returns a _bulk_docs with the given rows, followed by a row for each plain document.
func withPlain(deleted bool, rows ...string) string {
	for i := range plainDocuments {
		rows = append(rows, rowFor(fmt.Sprint("p:plain", i), firstRev, deleted))
	}
	return `{"docs":[` + strings.Join(rows, ",") + `]}`
}

func rowFor(id, rev string, deleted bool) string {
	if rev == "" {
		return fmt.Sprintf(`{"_id":%q}`, id)
	}
	return fmt.Sprintf(`{"_id":%q,"_rev":%q,"_deleted":%t}`, id, rev, deleted)
}

// verdicts sends a _bulk_docs, and returns for each row ok, the code of the sidecar's refusal, or CouchDB's error.
func (r *bulkReader) verdicts(body string) []string {
	r.t.Helper()
	var rows []struct{ Error, Reason string }
	require.NoError(r.t, json.Unmarshal([]byte(r.must(r.via("POST", "/_bulk_docs", body), 201).body), &rows))
	out := make([]string, len(rows))
	for i, row := range rows {
		switch out[i] = row.Error; row.Error {
		case "":
			out[i] = "ok"
		case "forbidden":
			out[i], _, _ = strings.Cut(row.Reason, ":")
		}
	}
	r.requireCommitsEnded()
	return out
}

// responding replaces the responses of one endpoint.
func responding(at string, status int, body string) func(*setup, string, *http.Response) {
	return func(_ *setup, endpoint string, res *http.Response) {
		if endpoint == at {
			_ = res.Body.Close()
			res.Header.Del("Content-Length")
			res.StatusCode, res.ContentLength, res.Body = status, -1, io.NopCloser(strings.NewReader(body))
		}
	}
}

// storeEveryKind stores documents of every kind. It returns rows that write them, and the verdict that each row must get.
func (r *bulkReader) storeEveryKind(deletes bool) (rows, want []string) {
	own, later, high := stampText(5, 1, "own"), stampText(6, 1, "later"), "2-"+hashOf("f")
	otherLock := strings.Replace(own, fencetest.Ref("x", 5).LockKey, fencetest.Ref("y", 5).LockKey, 1)
	row := func(id, rev, verdict string) {
		rows, want = append(rows, rowFor(id, rev, deletes)), append(want, verdict)
	}
	for id, c := range map[string]struct{ stamp, verdict string }{
		"p:earlier": {stampText(4, 1, "earlier"), "ok"}, "p:unstamped": {"", "ok"}, `p:ä"/+ \`: {own, "ok"},
		"p:later": {later, "lease_lost"}, "p:other": {otherLock, string(leaseclient.CodeLockMismatch)}, "p:foreign": {`"picket"`, "policy_denied"},
	} {
		r.leaf(id, firstRev, "", false, c.stamp)
		row(id, firstRev, c.verdict)
	}
	r.leaf("p:stale", secondRev, firstRev, false, own)
	row("p:stale", firstRev, "conflict")
	row("p:never", firstRev, "conflict")
	row("p:new", "", "ok")

	r.leaf("p:buried", secondRev, firstRev, true, own)
	row("p:buried", secondRev, "conflict")
	row("p:buried", "", "ok")
	r.leaf("p:buried-later", secondRev, firstRev, true, later)
	row("p:buried-later", "", "lease_lost")

	r.leaf("p:winner", secondRev, firstRev, false, own)
	r.leaf("p:winner", high, firstRev, true, later)
	row("p:winner", secondRev, "ok")
	r.leaf("p:loser", secondRev, firstRev, false, own)
	r.leaf("p:loser", high, firstRev, false, later)
	row("p:loser", secondRev, "lease_lost")

	r.leaf("p:twice", firstRev, "", false, later)
	row("p:twice", firstRev, "lease_lost")
	row("p:twice", firstRev, "lease_lost")
	row("_local/doc", "", string(leaseclient.CodeUnsupported))
	r.leaf("_design/later", firstRev, "", false, later)
	row("_design/later", firstRev, "lease_lost")
	r.leaf("_design/own", firstRev, "", false, own)
	row("_design/own", firstRev, "ok")
	for range plainDocuments {
		want = append(want, "ok")
	}
	return rows, want
}

func TestBulkGetsTheSameVerdictsFromEitherRead(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change               func(*setup, string, *http.Response)
		partitioned, bulkGet bool
	}{
		"one_replica":       {nil, false, true},
		"partitioned":       {nil, true, true},
		"cluster":           {responding("_shards", 200, `{"shards":{"0-7":["a"],"8-f":["a","b","c"]}}`), false, false},
		"shards_unknown":    {responding("_shards", 200, `{}`), false, false},
		"bulk_get_refused":  {responding("_bulk_get", 403, `{"error":"forbidden"}`), false, true},
		"bulk_get_too_long": {responding("_bulk_get", 200, `{"results":[{"id":"p:`), false, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, deletes := range []bool{false, true} {
				r := newBulkReader(t, c.partitioned, c.change)
				r.setPolicy(`{rules: [{database: "*", documents: "_design/*", identity: {target_id: x}}, {database: "*", identity: {target_id: x}}]}`)
				rows, want := r.storeEveryKind(deletes)

				assert.Equal(t, want, r.verdicts(withPlain(deletes, rows...)), rows)
				isCouchDB := strings.HasPrefix(r.stored("").header.Get("Server"), "CouchDB/")
				assert.Equal(t, c.bulkGet && isCouchDB, r.requested("_bulk_get"))
			}
		})
	}
}

func TestBulkOfPlainDocumentsNeedsNoOtherRead(t *testing.T) {
	t.Parallel()
	r := newBulkReader(t, false, nil)

	assert.NotContains(t, r.verdicts(withPlain(false)), "conflict")
	assert.False(t, r.requested("_all_docs"))
	assert.False(t, r.requested("p:plain0"))
}

func TestBulkIsCheckedAgainstALeafThatArrivesAfterTheListOfLeaves(t *testing.T) {
	t.Parallel()
	r := newBulkReader(t, false, func(s *setup, endpoint string, _ *http.Response) {
		if endpoint == "_revs_diff" {
			// CouchDB would let the worker extend each of the losing leaves, in whichever order it lists them.
			s.leaf("p:plain0", "1-"+hashOf("f"), "", false, stampText(6, 1, "later"))
			s.leaf("p:plain1", "2-"+hashOf("1"), "1-"+hashOf("0"), false, stampText(6, 1, "later"))
		}
	})

	assert.Equal(t, []string{"lease_lost", "lease_lost", "ok"}, r.verdicts(withPlain(false))[:3])
}

func TestBulkOfAUserWhoMayNotReadIsNotAccepted(t *testing.T) {
	t.Parallel()
	// The user loses the permission before each of the reads in turn.
	for _, after := range []string{"", "_shards", "_revs_diff"} {
		expel := func(s *setup) {
			s.must(s.do("PUT", s.direct+"/"+s.db+"/_security", `{"members":{"roles":["other"]}}`, nil), 200)
		}
		r := newBulkReader(t, false, func(s *setup, endpoint string, _ *http.Response) {
			if endpoint == after {
				expel(s)
			}
		})
		login := r.member("worker")
		if after == "" {
			expel(r.setup)
		}

		got := r.must(r.via("POST", "/_bulk_docs", withPlain(false), login...), 403)
		assert.Equal(t, "You are not allowed to access this db.", got.member("reason"))
		assert.False(t, r.requested("_session"), "the writes have come as far as the gate")
	}
}

// CouchDB lets a member of _users send a _bulk_get, but no _all_docs.
func TestBulkInASystemDatabaseIsReadWithAllDocs(t *testing.T) {
	t.Parallel()
	var ids, leaves []string
	for i := range plainDocuments {
		ids = append(ids, fmt.Sprint("org.couchdb.user:", i))
		leaves = append(leaves, fmt.Sprintf(`%q:{"missing":[%q],"possible_ancestors":[%q]}`, ids[i], docwrite.HighRev, firstRev))
	}
	r := newBulkReader(t, false, responding("_revs_diff", 200, "{"+strings.Join(leaves, ",")+"}"))
	r.do("PUT", r.direct+"/_users", "", nil)
	password, _ := r.user.Password()
	admin := http.Header{"Authorization": {basicAuthHeader(r.user.Username(), password)["Authorization"]}}

	_, err := r.h.upstream.FetchWinners(t.Context(), r.h.cache, "_users", ids, "fence", admin)
	require.NoError(t, err)
	assert.True(t, r.requested("_all_docs"))
	assert.False(t, r.requested("_bulk_get"))
}

// CouchDB extends any leaf, so the success of a worker's own write cannot replace the read before its next one.
func TestUpdateAfterOwnWriteIsCheckedAgainstAReplicatedWinner(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	rev := s.must(s.via("PUT", "/doc", `{}`), 201).member("rev")
	s.leaf("doc", "1-"+hashOf("f"), "", false, stampText(6, 1, "later"))

	s.refused(s.via("PUT", "/doc?rev="+rev, `{}`), leaseclient.CodeLost)
	s.refused(s.via("DELETE", "/doc?rev="+rev, ""), leaseclient.CodeLost)

	s.must(s.do("PUT", s.direct+"/"+s.db+"/doc?rev="+rev, `{}`, nil), 201)
	s.requireCommitsEnded()
}
