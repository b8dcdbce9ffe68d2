package couch

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// setupWithLink is a setup whose connections to CouchDB a test can break.
func setupWithLink(t *testing.T) (*setup, *leasetest.Link) {
	t.Helper()
	up := couchURL(t)
	link := leasetest.NewLink(t, up.Host)
	up.Host = link.Addr()
	return newSetup(t, func(o *Options) { o.Upstream.URL = up }), link
}

// TestUnfencedWriteWithoutResponseHasUnknownOutcome: the policy lets writes of this database pass
// without a fence. So nobody finds out whether such a write was done.
func TestUnfencedWriteWithoutResponseHasUnknownOutcome(t *testing.T) {
	t.Parallel()
	s, link := setupWithLink(t)
	var err error
	s.policy, err = policy.Parse([]byte("version: 1\ncouch: {rules: [{database: '*', fence: off}]}\n"), policy.ParseOptions{})
	require.NoError(t, err)
	for i, write := range []func() reply{
		func() reply { return s.via("POST", "", `{"n":1}`) },
		func() reply { return s.via("PUT", "/doc", `{"n":1}`) },
		func() reply { return s.via("POST", "/_bulk_docs", `{"docs":[{"n":1}]}`) },
	} {
		link.DropReplies(false)
		link.DropRepliesTo(`"n":1`)
		r := write()
		assert.Equal(t, 503, r.code, "%v %s", r.header, r.body)
		assert.Equal(t, "lease_outcome_unknown", r.header.Get(HeaderCode), "%v %s", r.header, r.body)
		assert.Contains(t, r.body, `"retryable":false`, "%v", r.header)
		assert.Empty(t, r.header.Get("Retry-After"), "%v %s", r.header, r.body)
		if got := s.stored("/_all_docs"); strings.Count(got.body, `"id":`) != i+1 {
			t.Errorf("the write was done once, and CouchDB holds %s", got.body)
		}
	}
	if len(link.DroppedReplies()) != 3 {
		t.Errorf("%d connections were cut", len(link.DroppedReplies()))
	}
}

// TestReadIsSentAgainWhereCouchDBHasClosedTheConnection is about connections that were idle.
func TestReadIsSentAgainWhereCouchDBHasClosedTheConnection(t *testing.T) {
	t.Parallel()
	s, link := setupWithLink(t)
	s.must(s.via("PUT", "/doc", `{"n":1}`), 201)
	for i, read := range []func() reply{
		func() reply { return s.via("GET", "/doc", "") },
		func() reply { return s.via("POST", "/_find", `{"selector":{"n":1}}`) },
		func() reply { return s.via("POST", "/_all_docs", `{"keys":["doc"]}`) },
		// The question for the stored documents only reads, too.
		func() reply { return s.via("POST", "/_bulk_docs", `{"docs":[{"_id":"doc","_rev":"1-abc"}]}`) },
	} {
		link.FailAt(1, false)
		if r := read(); r.code >= 300 || !strings.Contains(r.body, `doc`) || !link.Failed() {
			t.Errorf("read %d: %d %s, cut %v", i, r.code, r.body, link.Failed())
		}
	}
	s.requireCommitsEnded()
}
