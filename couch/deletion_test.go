package couch

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
)

// keyInField gives the handler a policy that reads the target of a document from a field.
func (s *setup) keyInField(field string) {
	s.t.Helper()
	var err error
	s.policy, err = policy.Parse([]byte(`
version: 2
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
couch: {rules: [{database: `+s.db+`, identity: {target_id: "{doc.`+field+`}"}}]}
`), policy.ParseOptions{})
	require.NoError(s.t, err)
}

func TestDeletionOfAMissingDocumentNeedsNoKey(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.keyInField("order")
	rev := s.must(s.via("PUT", "/draft", `{"order":"x"}`), 201).member("rev")
	tombstone := s.must(s.via("DELETE", "/draft?rev="+rev, ""), 200).member("rev")

	for path, reason := range map[string]string{
		"/draft?rev=" + rev: "deleted", "/draft?rev=" + tombstone: "deleted", "/draft": "deleted", "/draft/note": "deleted",
		"/never?rev=" + rev: "missing",
	} {
		assert.Equal(t, reason, s.must(s.via("DELETE", path, ""), 404).member("reason"), path)
	}
	again := `{"_id":"draft","_deleted":true,"_rev":"` + rev + `"}`
	s.must(s.via("PUT", "/draft", again), 409)
	assert.Equal(t, "conflict", firstRow(t, s.via("POST", "/_bulk_docs", `{"docs":[`+again+`]}`)).member("error"))

	assert.Len(t, s.gate.Begun(), 2, "accepted writes")
}

func TestMergeThatTheSidecarRefusesDeletesNothing(t *testing.T) {
	t.Parallel()
	winner, loser, unknown := "1-"+hashOf("b"), "1-"+hashOf("a"), "1-"+hashOf("c")
	for name, tc := range map[string]struct {
		extends, order, deletes string
		deleted                 bool
	}{
		"onto the winner":               {winner, "x", loser, true},
		"onto the loser":                {loser, "x", winner, false},
		"without a target":              {winner, "", loser, false},
		"a conflict for CouchDB itself": {unknown, "x", loser, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSetup(t)
			s.keyInField("order")
			leaves := fmt.Sprintf(`{"_id":"doc","_rev":%q,"order":"x"},{"_id":"doc","_rev":%q,"order":"x"}`, winner, loser)
			s.must(s.do("POST", s.direct+"/"+s.db+"/_bulk_docs", `{"new_edits":false,"docs":[`+leaves+`]}`, nil), 201)

			merge := fmt.Sprintf(`{"_id":"doc","_rev":%q,"_deleted":true},{"_id":"doc","_rev":%q,"order":%q}`, tc.deletes, tc.extends, tc.order)
			deletion := firstRow(t, s.via("POST", "/_bulk_docs", `{"docs":[`+merge+`]}`))

			assert.Equal(t, tc.deleted, deletion.member("error") == "", deletion.body)
			stored := s.stored("/doc?conflicts=true").body
			assert.Equal(t, tc.deleted, !strings.Contains(stored, tc.deletes), stored)
		})
	}
}
