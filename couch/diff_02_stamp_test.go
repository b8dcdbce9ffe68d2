package couch

import (
	"strings"
	"testing"
)

// diff_02: a document that is written gets a stamp, and a member of the stamp's
// name in the worker's own body is replaced.
func TestDiff02TheStampIsTheSidecars(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.must(s.via("PUT", "/doc", `{"fence":{"fencing_token":99,"mine":true},"a":1}`), 201)
	if got := s.stored("/doc").body; s.stampOf("/doc").Token != 5 || strings.Contains(got, "mine") || !strings.Contains(got, `"a":1`) {
		t.Errorf("stored %s", got)
	}
}
