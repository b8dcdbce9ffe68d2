package couch

import "testing"

// TestDiff11IllegalIDsOfAPartitionedDatabase: the sidecar learns that an id is illegal only when it asks CouchDB for the document.
func TestDiff11IllegalIDsOfAPartitionedDatabase(t *testing.T) {
	t.Parallel()
	s := layout{partitioned: true}.setup(t)
	const twoFaults = `{"_unknown":1}`
	direct, through := s.do("PUT", s.direct+"/"+s.db+"/illegal", twoFaults, nil), s.via("PUT", "/illegal", twoFaults)
	if direct.member("error") != "illegal_docid" || through.member("error") != "doc_validation" {
		t.Errorf("directly %s, through the sidecar %s", direct.body, through.body)
	}
	s.must(s.via("PUT", "/p:a", `{}`), 201)
	s.must(s.via("COPY", "/p:a", "", "Destination", ":illegal"), 400)
	s.requireCommitsEnded()
}
