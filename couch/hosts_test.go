package couch

import (
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
)

func TestFailsOverToTheNextNode(t *testing.T) {
	t.Parallel()
	c := &scriptedCouch{docs: make(map[string]*scriptedDoc)}
	var hits [2]int
	node := func(i int) *httptest.Server {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			hits[i]++
			c.ServeHTTP(w, r)
		}))
		t.Cleanup(srv.Close)
		return srv
	}
	one, two := node(0), node(1)
	dead, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	_ = dead.Close()
	direct := httptest.NewServer(c)
	t.Cleanup(direct.Close)
	u, err := url.Parse(direct.URL)
	require.NoError(t, err)
	name := func(srv *httptest.Server) string { return strings.TrimPrefix(srv.URL, "http://") }
	transport := client.NewTransport(client.Options{Hosts: []string{dead.Addr().String(), name(one), name(two)}})
	t.Cleanup(transport.CloseIdleConnections)
	s := setupAt(t, u, func(o *Options) { o.Upstream.Transport = transport })
	hits = [2]int{}
	rev := s.must(s.via("PUT", "/doc", `{}`), 201).member("rev")
	if hits[0] == 0 || hits[1] != 0 {
		t.Errorf("hits %v", hits)
	}
	// The node stops. Its connections break, and the next node is used.
	one.CloseClientConnections()
	one.Close()
	hits = [2]int{}
	rev = s.must(s.via("PUT", "/doc", `{"_rev":"`+rev+`"}`), 201).member("rev")
	if hits[0] != 0 || hits[1] == 0 {
		t.Errorf("hits %v", hits)
	}
	if s.stored("/doc").member("_rev") != rev || s.stampOf("/doc").Token != 5 {
		t.Error("stored")
	}
	// No node is left.
	two.CloseClientConnections()
	two.Close()
	r := s.via("GET", "/doc", "")
	assert.Equal(t, 503, r.code, r.body)
	assert.Equal(t, "upstream_unavailable", r.header.Get("Fencerider-Code"), r.body)
	assert.NotContains(t, r.body, "127.0.0.1")
	s.requireCommitsEnded()
}
