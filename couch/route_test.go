package couch

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence/policy"
)

func TestEndpointIsOpenedOneByOne(t *testing.T) {
	t.Parallel()
	p, err := policy.Parse([]byte(`
version: 1
couch:
  rules:
    - database: db
      identity: {tenant_id: t, program_id: p, target_namespace: n, target_id: "{doc._id}", actor_name: a}
    - database: free
      fence: off
  open:
    - {database: db, endpoints: [_index, _compact]}
`), policy.ParseOptions{})
	require.NoError(t, err)
	for _, tc := range []struct {
		method, path string
		open         bool
	}{
		{"POST", "/db/_index", true}, {"POST", "/db/_compact", true}, {"POST", "/db/_purge", false}, {"PUT", "/db/_security", false},
		{"POST", "/db/_design/d/_update/f", false}, {"GET", "/db/_design/d/_rewrite/f", false}, {"POST", "/_replicate", false}, {"PUT", "/_replicator/x", false},
		{"POST", "/free/_index", true}, {"POST", "/free/_purge", true}, {"POST", "/free/_design/d/_update/f", true},
		// These endpoints change other databases. So they stay closed even in a database without a
		// fence.
		{"GET", "/free/_design/d/_rewrite/f", false}, {"PUT", "/_node/n/_config/a/b", false},
	} {
		tg, err := request.ParseTarget(tc.path)
		require.NoError(t, err)
		c := request.Classify(tc.method, tg)
		if c.Kind != request.Endpoint {
			t.Fatalf("%s %s: class %d", tc.method, tc.path, c.Kind)
		}
		if got := isEndpointOpen(p, c); got != tc.open {
			t.Errorf("%s %s: open %v", tc.method, tc.path, got)
		}
	}
}

// TestMethodsThatTheServerDoesNotHave: CouchDB itself answers which methods it has.
func TestMethodsThatTheServerDoesNotHave(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	for _, path := range []string{"/_uuids", "/_all_dbs", "/_up"} {
		for _, method := range []string{"POST", "PUT", "DELETE"} {
			if want, got := s.do(method, s.direct+path, "", nil), s.do(method, s.url+path, "", nil); s.raw(want) != s.raw(got) {
				t.Errorf("%s %s: directly %s\nthrough the sidecar %s", method, path, s.raw(want), s.raw(got))
			}
		}
	}
}

func TestListAndShowFunctionsAnswerOptions(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	const method = `{"f":"function (_, req) { return req.method; }"}`
	s.must(s.do("PUT", s.direct+"/"+s.db+"/_design/d", `{"views":{"v":{"map":"function (d) {}"}},"lists":`+method+`,"shows":`+method+`}`, nil), 201)
	for _, path := range []string{"/_design/d/_list/f/v", "/_design/d/_show/f"} {
		assert.Equal(t, "OPTIONS", s.must(s.via("OPTIONS", path, ""), 200).body, path)
	}
}
