package couch

import (
	"strings"
	"testing"
)

// diff_10: the attachments of a copy are written anew, so their revpos is the generation of the copy.
// CouchDB keeps that of the source.
func TestDiff10CopiedAttachmentsAreNew(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.must(s.via("PUT", "/source/a?rev="+s.via("PUT", "/source", `{}`).member("rev"), "x"), 201)
	s.must(s.via("COPY", "/source", "", "Destination", "copy"), 201)
	if got := s.stored("/copy"); !strings.Contains(got.body, `"revpos":1`) {
		t.Errorf("stored %s", got.body)
	}
}
