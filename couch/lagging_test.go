package couch

import (
	"net/http"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/fence/fencetest"
)

// asCluster makes the server claim three replicas. e2e/nemesis has a real cluster with a node that lags.
var asCluster = responding("_shards", 200, `{"shards":{"0-f":["a","b","c"]}}`)

func TestLaggingReplicaHidesNoDocumentFromABulk(t *testing.T) {
	t.Parallel()
	neverWritten := responding("_revs_diff", 200, `{"p:plain0":{"missing":["`+docwrite.HighRev+`"]}}`)
	r := newBulkReader(t, false, func(s *setup, endpoint string, res *http.Response) {
		asCluster(s, endpoint, res)
		neverWritten(s, endpoint, res)
	})

	assert.NotContains(t, r.verdicts(withPlain(false)), "conflict")
	assert.False(t, r.requested("_revs_diff"))
}

// The server takes a write to a losing leaf, as a replica does that has missed the winner.
func TestLaggingReplicaGetsNoWriteOfAnOldRevision(t *testing.T) {
	t.Parallel()
	r := newBulkReader(t, false, asCluster)
	m := r.restamper()
	r.must(r.via("GET", "/p:plain0", "", "Accept", "application/json"), 200)
	listed := r.read(m, "p:plain1")
	for _, id := range []string{"p:plain0", "p:plain1"} {
		r.leaf(id, "1-"+hashOf("f"), "", false, stampText(5, 2, "missed"))
	}

	assert.ErrorIs(t, m.Restamp(t.Context(), r.db, listed, fencetest.Ref("y", 2)), ErrChanged)
	r.must(r.via("PUT", "/p:plain0?rev="+firstRev, `{}`), 409)
}

// clusterTransport is [asCluster] without a proxy, which would hide how CouchDB breaks off a response.
type clusterTransport struct{ http.RoundTripper }

// RoundTrip implements [http.RoundTripper].
func (c clusterTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	res, err := c.RoundTripper.RoundTrip(r)
	if err == nil {
		asCluster(nil, path.Base(r.URL.Path), res)
	}
	return res, err
}

func TestBulkWithAnIllegalIDInACluster(t *testing.T) {
	t.Parallel()
	s := newSetup(t, func(o *Options) { o.Upstream.Transport = clusterTransport{o.Upstream.Transport} })
	s.must(s.do("DELETE", s.direct+"/"+s.db, "", nil), 200)
	s.db += "-partitioned"
	s.must(s.do("PUT", s.direct+"/"+s.db+"?q=1&partitioned=true", "", nil), 201)
	s.must(s.via("PUT", "/p:long", `{"text":"`+strings.Repeat("x", 100_000)+`"}`), 201)

	for _, before := range []string{``, `{"_id":"p:long"},{"_id":"p:a"},{"_id":"p:b"},`} {
		body := `{"docs":[` + before + `{"_id":"illegal"}]}`
		direct := s.must(s.do("POST", s.direct+"/"+s.db+"/_bulk_docs", body, nil), 400)
		assert.Equal(t, direct.body, s.must(s.via("POST", "/_bulk_docs", body), 400).body)
	}
}
