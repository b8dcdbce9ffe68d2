package couch

import (
	"strings"
	"testing"
)

// diff_05: a write must extend the winner. CouchDB takes the revision of any leaf,
// a losing or a deleted one, too, and so lets a writer act on what no reader sees.
func TestDiff05OnlyTheWinnerIsExtended(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.leaf("doc", "1-"+hashOf("a"), "", false, "")
	s.leaf("doc", "2-"+hashOf("f"), "1-"+hashOf("a"), false, "")
	s.leaf("doc", "2-"+hashOf("b"), "1-"+hashOf("a"), false, "")
	s.leaf("doc", "3-"+hashOf("c"), "2-"+hashOf("b"), true, "")
	for _, rev := range []string{"2-" + hashOf("b"), "3-" + hashOf("c"), "1-" + hashOf("a")} {
		s.must(s.via("PUT", "/doc", `{"zombie":true,"_rev":"`+rev+`"}`), 409)
		s.must(s.via("DELETE", "/doc?rev="+rev, ""), 409)
		s.must(s.via("PUT", "/doc/att?rev="+rev, "x"), 409)
		rows := s.must(s.via("POST", "/_bulk_docs", `{"docs":[{"_id":"doc","_rev":"`+rev+`"}]}`), 201)
		if !strings.Contains(rows.body, `"error":"conflict"`) {
			t.Errorf("rows %s", rows.body)
		}
	}
	if got := s.stored("/doc"); got.member("_rev") != "2-"+hashOf("f") {
		t.Errorf("stored %s", got.body)
	}
	s.must(s.via("PUT", "/doc", `{"next":true,"_rev":"2-`+hashOf("f")+`"}`), 201)
	// A write replaces a tombstone only when it names no revision.
	d := s.must(s.via("DELETE", "/doc?rev="+s.stored("/doc").member("_rev"), ""), 200)
	s.must(s.via("PUT", "/doc", `{"_rev":"`+d.member("rev")+`"}`), 409)
	s.must(s.via("PUT", "/doc", `{"again":true}`), 201)
	s.requireCommitsEnded()
}
