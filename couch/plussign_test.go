package couch

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
)

// TestPlusSignMeansWhatCouchDBTakesItFor: CouchDB has a setting for plus signs in paths.
func TestPlusSignMeansWhatCouchDBTakesItFor(t *testing.T) {
	s := newSetup(t)
	for _, literal := range []bool{false, true} {
		first, second := "a b", "c d"
		if literal {
			s.config("chttpd", "decode_plus_to_space", "false")
			first, second = "a+b", "c+d"
		}
		if got := s.must(s.via("PUT", "/a+b", `{}`), 201).member("id"); got != first {
			t.Errorf("literal %v: written to %q", literal, got)
		}
		if got := s.must(s.via("COPY", "/a+b", "", "Destination", "c+d"), 201).member("id"); got != second {
			t.Errorf("literal %v: copied to %q", literal, got)
		}
		if got := s.must(s.via("GET", "/c+d", ""), 200).member("_id"); got != second {
			t.Errorf("literal %v: read %q", literal, got)
		}
		s.requireCommitsEnded()
	}
}

func TestPlusSignInTheNameOfANewDatabase(t *testing.T) {
	s := newSetup(t)
	var err error
	s.policy, err = policy.Parse([]byte("version: 1\ncouch: {unmatched: pass}\n"), policy.ParseOptions{})
	require.NoError(t, err)
	s.must(s.via("PUT", "+b", ""), 400)
	s.config("chttpd", "decode_plus_to_space", "false")
	s.must(s.via("PUT", "+b", ""), 201)
	s.must(s.stored("%2Bb"), 200)
	s.must(s.via("DELETE", "+b", ""), 200)
}
