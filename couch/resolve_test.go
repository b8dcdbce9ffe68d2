package couch

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
)

// modifyingProxy is a server that forwards everything and can change the answers.
func modifyingProxy(t *testing.T, up *url.URL, change func(*http.Response)) *url.URL {
	t.Helper()
	bare := *up
	bare.User = nil
	tr := &http.Transport{DisableCompression: true}
	srv := httptest.NewServer(&httputil.ReverseProxy{
		Transport: tr,
		Rewrite: func(p *httputil.ProxyRequest) {
			p.SetURL(&bare)
			p.Out.URL.RawPath, p.Out.URL.RawQuery = p.In.URL.RawPath, p.In.URL.RawQuery
		},
		ModifyResponse: func(res *http.Response) error { change(res); return nil },
	})
	t.Cleanup(func() { srv.Close(); tr.CloseIdleConnections() })
	u, err := url.Parse(srv.URL)
	require.NoError(t, err)
	u.User = up.User
	return u
}

// leaf adds a revision to the database, whether or not it fits.
func (s *setup) leaf(id, rev, parent string, deleted bool, stamp string) {
	s.t.Helper()
	gen, hash, _ := strings.Cut(rev, "-")
	n, _ := strconv.Atoi(gen)
	ids := []string{hash}
	if parent != "" {
		_, h, _ := strings.Cut(parent, "-")
		ids = append(ids, h)
	}
	history, _ := json.Marshal(map[string]any{"start": n, "ids": ids})
	doc := fmt.Sprintf(`{"_id":%q,"_rev":%q,"_revisions":%s,"at":%q`, id, rev, history, rev)
	if deleted {
		doc += `,"_deleted":true`
	}
	if stamp != "" {
		doc += `,"fence":` + stamp
	}
	s.must(s.do("POST", s.direct+"/"+s.db+"/_bulk_docs", `{"new_edits":false,"docs":[`+doc+`}]}`, nil), 201)
}

// stampText is a stamp under the lock of the test's lease.
func stampText(token uint64, accepted int64, commit string) string {
	ref := fencetest.Ref("x", token)
	return string(fence.Stamp{LockKey: ref.LockKey, LeaseID: ref.LeaseID, Token: token, CommitID: commit, AcceptedAt: leaseclient.StoreTime(accepted)}.Document())
}

// hashOf makes a revision's hash out of one digit.
func hashOf(digit string) string { return strings.Repeat(digit, 32) }

func TestConflictsAreResolvedByTokenAndAcceptance(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	for name, tc := range map[string]struct {
		// The leaves have revisions 2-ff.., 2-ee.., so that CouchDB prefers the
		// first one that lives.
		leaves []string
		gone   []bool
		want   int
	}{
		"the higher token":              {leaves: []string{stampText(6, 9, "a"), stampText(7, 1, "b")}, want: 1},
		"the later of one token":        {leaves: []string{stampText(7, 1, "a"), stampText(7, 2, "b"), stampText(7, 1, "c")}, want: 1},
		"the tombstone of a later one":  {leaves: []string{stampText(6, 9, "a"), stampText(7, 1, "b")}, gone: []bool{false, true}, want: 1},
		"nothing but CouchDB's order":   {leaves: []string{stampText(7, 1, "a"), stampText(7, 1, "b")}, want: 0},
		"a removal counts for nothing":  {leaves: []string{stampText(6, 1, "a"), strings.Replace(stampText(9, 9, "b"), "{", `{"resolves":"2-x",`, 1)}, gone: []bool{false, true}, want: 0},
		"an old tombstone of its own 1": {leaves: []string{stampText(7, 1, "a"), stampText(5, 1, "b")}, gone: []bool{false, true}, want: 0},
	} {
		t.Run(name, func(t *testing.T) {
			s.t = t
			id := "doc" + strings.Map(func(r rune) rune {
				if r < 'a' || r > 'z' {
					return -1
				}
				return r
			}, name)
			s.leaf(id, "1-"+hashOf("a"), "", false, "")
			for i, stamp := range tc.leaves {
				s.leaf(id, "2-"+hashOf(string("fedcb"[i])), "1-"+hashOf("a"), len(tc.gone) > i && tc.gone[i], stamp)
			}
			header := make(http.Header)
			if s.user != nil {
				pw, _ := s.user.Password()
				r := &http.Request{Header: header}
				r.SetBasicAuth(s.user.Username(), pw)
			}
			ref := fencetest.Ref("x", 9)
			best, err := s.h.upstream.Resolve(t.Context(), docwrite.Resolution{
				Database: s.db, ID: id, StampPath: "fence", Header: header, Replaced: request.Revision{Gen: 1, Hash: hashOf("a")}, Late: func() bool { return false },
				Stamp: fence.Stamp{LockKey: ref.LockKey, LeaseID: ref.LeaseID, Token: 9, CommitID: "now", AcceptedAt: 99},
			})
			require.NoError(t, err)
			want := "2-" + hashOf(string("fedcb"[tc.want]))
			if best.Rev.String() != want {
				t.Errorf("%s stands, want %s", best.Rev, want)
			}
			got := s.stored("/" + id + "?conflicts=true")
			if len(tc.gone) > tc.want && tc.gone[tc.want] {
				if got.code != 404 {
					t.Errorf("the document lives: %s", got.body)
				}
			} else if got.member("_rev") != want || strings.Contains(got.body, "_conflicts") {
				t.Errorf("stored %s", got.body)
			}
			// A second run changes nothing, since removals are never winners.
			again, err := s.h.upstream.Resolve(t.Context(), docwrite.Resolution{Database: s.db, ID: id, StampPath: "fence", Header: header, Replaced: request.Revision{Gen: 1, Hash: hashOf("a")}, Late: func() bool { return true }})
			if assert.NoError(t, err) {
				assert.Equal(t, best.Rev, again.Rev, "%v", again)
			}
		})
	}
}

func TestEditThatCameByReplicationIsNotRemoved(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	root, old := "1-"+hashOf("a"), "1-"+hashOf("b")
	s.leaf("doc", root, "", false, "")
	s.leaf("doc", "2-"+hashOf("e"), root, false, stampText(7, 1, "mine"))
	s.leaf("doc", "2-"+hashOf("f"), root, false, "")
	s.leaf("doc", old, "", false, stampText(6, 1, "of another site"))
	header := make(http.Header)
	header.Set("Authorization", client.Couch{URL: s.up}.AuthHeader().Get("Authorization"))
	replaced, _ := request.ParseRevision(root)
	best, err := s.h.upstream.Resolve(t.Context(), docwrite.Resolution{
		Database: s.db, ID: "doc", StampPath: "fence", Header: header, Late: func() bool { return false }, Replaced: replaced,
		Stamp: fence.Stamp{LockKey: "l", LeaseID: "l", Token: 9, CommitID: "now", AcceptedAt: 99},
	})
	if assert.NoError(t, err, "%v", best) {
		assert.Equal(t, best.Rev.String(), "2-"+hashOf("e"), "%v", best)
	}
	if got := s.stored("/doc?conflicts=true"); !strings.Contains(got.body, "2-"+hashOf("f")) || !strings.Contains(got.body, old) || !strings.Contains(got.body, "2-"+hashOf("e")) {
		t.Errorf("stored %s", got.body)
	}
}

// quorumMissed makes a server answer 202 to a write, after somebody else wrote
// the same document on another node.
func quorumMissed(t *testing.T, s **setup, stamp string) *url.URL {
	return modifyingProxy(t, couchURL(t), func(res *http.Response) {
		bulk := strings.HasSuffix(res.Request.URL.Path, "/_bulk_docs")
		if res.StatusCode != 201 || res.Request.Method == http.MethodGet {
			return
		}
		if !bulk && res.Request.Method != http.MethodPut {
			return
		}
		(*s).leaf("doc", "1-"+hashOf("0"), "", false, stamp)
		body, _ := io.ReadAll(res.Body)
		body = bytes.ReplaceAll(body, []byte(`{"ok":true,`), []byte(`{"ok":true,"accepted":true,`))
		res.StatusCode, res.Status = 202, "202 Accepted"
		res.Body, res.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
		res.Header.Set("Content-Length", strconv.Itoa(len(body)))
	})
}

func TestWriteWithoutQuorumWinsOrIsRefused(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		stamp string
		code  leaseclient.Code
		put   int
		stays bool
	}{
		"against an earlier lease": {stampText(4, 1_900_000_000_000, "other"), "", 202, true},
		"against a later lease":    {stampText(6, 1, "other"), leaseclient.CodeLost, 403, false},
	} {
		for _, bulk := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/bulk=%v", name, bulk), func(t *testing.T) {
				var s *setup
				up := quorumMissed(t, &s, tc.stamp)
				s = newSetup(t, func(o *Options) { o.Upstream.URL = up })
				if bulk {
					status := 202
					if tc.code != "" {
						// A lost lease is the answer to the whole request.
						status = tc.put
					}
					r := s.must(s.via("POST", "/_bulk_docs", `{"docs":[{"_id":"doc","mine":true}]}`), status)
					if strings.Contains(r.body, `"ok":true`) != tc.stays || tc.code != "" && !strings.Contains(r.body, string(tc.code)) {
						t.Errorf("rows %s", r.body)
					}
				} else {
					r := s.must(s.via("PUT", "/doc", `{"mine":true}`), tc.put)
					if got := r.header.Get("Fencerider-Code"); got != string(tc.code) {
						t.Errorf("code %q: %s", got, r.body)
					}
				}
				got := s.must(s.stored("/doc?conflicts=true"), 200)
				if strings.Contains(got.body, "_conflicts") || strings.Contains(got.body, `"mine":true`) != tc.stays {
					t.Errorf("stored %s", got.body)
				}
				want := leaseclient.OutcomeRefused
				if tc.stays {
					want = leaseclient.OutcomeConfirmed
				}
				if o, _ := s.gate.Outcome(s.gate.Begun()[0][0].ID); o != want {
					t.Errorf("outcome %q", o)
				}
				// The loser is now a stamped tombstone that names the revision that stays.
				leaves := s.stored("/doc?open_revs=all").body
				if !strings.Contains(leaves, `"resolves":"`+got.member("_rev")+`"`) {
					t.Errorf("leaves %s", leaves)
				}
				s.requireCommitsEnded()
			})
		}
	}
}

// TestCreationWithoutQuorumRemovesNoCreationOfItsOwnLease: the other worker may have been told 201.
func TestCreationWithoutQuorumRemovesNoCreationOfItsOwnLease(t *testing.T) {
	t.Parallel()
	var s *setup
	up := quorumMissed(t, &s, stampText(5, 1, "other"))
	s = newSetup(t, func(o *Options) { o.Upstream.URL = up })
	s.must(s.via("PUT", "/doc", `{"mine":true}`), 202)
	if got := s.stored("/doc?conflicts=true"); !strings.Contains(got.body, "_conflicts") {
		t.Errorf("stored %s", got.body)
	}
	s.requireCommitsEnded()
}

func TestConflictThatCannotBeReadIsNotASuccess(t *testing.T) {
	t.Parallel()
	var s *setup
	missed := quorumMissed(t, &s, stampText(4, 1, "other"))
	var written atomic.Bool
	up := modifyingProxy(t, missed, func(res *http.Response) {
		if res.Request.Method == http.MethodPut {
			written.Store(true)
		}
		if written.Load() && strings.Contains(res.Request.URL.RawQuery, "open_revs") {
			res.StatusCode = 500
		}
	})
	s = newSetup(t, func(o *Options) { o.Upstream.URL = up })
	s.gate.Settle = func(*fence.Accepted) leaseclient.Outcome { return leaseclient.OutcomeUnknown }
	r := s.must(s.via("PUT", "/doc", `{"mine":true}`), 503)
	assert.Equal(t, "lease_outcome_unknown", r.header.Get("Fencerider-Code"), "%v %s", r.header, r.body)
	s.requireCommitsEnded()
}

func TestWriteWithoutResponseIsReadBackImmediately(t *testing.T) {
	t.Parallel()
	cut := cutServer(t, couchURL(t), true)
	s := newSetup(t, func(o *Options) { o.Upstream.URL = cut })
	s.gate.Settle = func(*fence.Accepted) leaseclient.Outcome {
		t.Error("a write that is there was handed over")
		return leaseclient.OutcomeUnknown
	}
	r := s.must(s.via("PUT", "/doc/a", "x"), 201)
	assert.Equal(t, r.member("rev"), s.stored("/doc").member("_rev"), "%s %v", r.body, r.header)
	assert.True(t, strings.HasSuffix(r.header.Get("Location"), "/doc/a"), "the text has the wrong end: %s %v", r.body, r.header)
	d := s.must(s.via("DELETE", "/doc?rev="+r.member("rev"), ""), 200)
	assert.Equal(t, 404, s.stored("/doc").code, d.body)
	assert.Empty(t, d.header.Get("Location"), d.body)
	s.requireCommitsEnded()
}

func TestRepeatedRequestGetsTheOriginalResponse(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	seen := map[string]bool{}
	s.gate.Prior = func(id string) leaseclient.Outcome {
		if seen[id] {
			return leaseclient.OutcomeConfirmed
		}
		seen[id] = true
		return ""
	}
	twice := func(method, path, body string, code int) reply {
		t.Helper()
		key := []string{"Idempotency-Key", "k" + method + path, "Content-Type", "application/json"}
		first := s.must(s.via(method, path, body, key...), code)
		second := s.must(s.via(method, path, body, key...), code)
		if first.body != second.body || first.header.Get("Etag") != second.header.Get("Etag") || first.header.Get("Location") != second.header.Get("Location") {
			t.Errorf("%s %s: first %s %v\nthen %s %v", method, path, first.body, first.header, second.body, second.header)
		}
		return first
	}
	rev := twice("PUT", "/doc", `{"a":1}`, 201).member("rev")
	twice("POST", "", `{"no":"id"}`, 201)
	twice("POST", "/_bulk_docs", `{"docs":[{"_id":"b1"},{"no":"id"}]}`, 201)
	twice("DELETE", "/doc?rev="+rev, "", 200)
	twice("PUT", "/att/a", "x", 201)
	var all struct {
		Total int `json:"total_rows"`
	}
	if err := json.Unmarshal([]byte(s.must(s.stored("/_all_docs"), 200).body), &all); err != nil || all.Total != 4 {
		t.Errorf("%d documents, %v", all.Total, err)
	}
}

func TestBulkErrorsMatchCouchDB(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	for body, reason := range map[string]string{
		`{"docs":5}`:                             "`docs` parameter must be an array.",
		`{"nodocs":1}`:                           "POST body must include `docs` parameter.",
		`{"docs":[1]}`:                           "Document must be a JSON object",
		`{"docs":[{"_id":"x1"},{"_id":"_bad"}]}`: "Only reserved document ids may start with underscore.",
		`[]`:                                     "Request body must be a JSON object",
	} {
		r := s.via("POST", "/_bulk_docs", body)
		assert.Equal(t, 400, r.code, "%s: %s", body, r.body)
		assert.Equal(t, reason, r.member("reason"), "%s: %s", body, r.body)
	}
	if r := s.must(s.via("POST", "/_bulk_docs", `{"docs":[]}`), 201); strings.TrimSpace(r.body) != "[]" {
		t.Errorf("rows %s", r.body)
	}
	s.refused(s.via("POST", "/_bulk_docs", `{"new_edits":false,"docs":[{"_id":"r","_rev":"3-a"}]}`), leaseclient.CodeUnsupported)
	s.refused(s.via("POST", "/_bulk_docs", `{"docs":[{"_id":"r"}],"new_edits":true,"new\u005fedits":false}`), leaseclient.CodeUnsupported)
	r := s.must(s.via("POST", "/_bulk_docs", `{"new_edits":true,"docs":[{"_id":"a"},{"_id":"_local/x"},{"_id":"a","v":2},{"_id":"c"}]}`), 201)
	var rows []struct{ ID, Error, Rev string }
	err := json.Unmarshal([]byte(r.body), &rows)
	require.NoError(t, err, r.body)
	require.Len(t, rows, 4, r.body)
	if rows[0].Rev == "" || rows[1].Error != "forbidden" || rows[2].Error != "conflict" || rows[3].Rev == "" || rows[1].ID != "_local/x" {
		t.Errorf("rows %s", r.body)
	}
	if s.stored("/x1").code != 404 || s.stored("/r").code != 404 || s.stored("/_local/x").code != 404 {
		t.Error("something was written")
	}
	s.requireCommitsEnded()
}
