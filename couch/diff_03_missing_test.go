package couch

import (
	"fmt"
	"testing"
)

// diff_03: a write that names a revision of a document that is not there is a
// conflict. CouchDB takes any revision for such a document, unless the database
// has a validation function.
func TestDiff03RevisionOfAMissingDocumentIsAConflict(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	for i, body := range []string{`{"_rev":"5-aaaa"}`, `{"_rev":"1-00","_deleted":true}`} {
		path := fmt.Sprintf("/never%d", i)
		s.must(s.via("PUT", path, body), 409)
		s.must(s.via("PUT", path+"?rev=7-bb", `{}`), 409)
		if s.stored(path).code != 404 {
			t.Errorf("%s was created", body)
		}
	}
	s.requireCommitsEnded()
}
