package couch

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// diff_01: answers that the sidecar gives in CouchDB's words carry none of the
// headers by which CouchDB names itself and its request.
func TestDiff01SidecarResponsesLackServerHeader(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.must(s.via("PUT", "/doc", `{}`), 201)
	r := s.must(s.via("PUT", "/doc", `{}`), 409)
	for _, k := range []string{"Server", "X-Couch-Request-Id", "X-Couchdb-Body-Time"} {
		assert.Empty(t, r.header.Get(k), k)
	}
	assert.Equal(t, `{"error":"conflict","reason":"Document update conflict."}`+"\n", r.body)
}
