package couch

import (
	"testing"

	"github.com/starintel/fencerider/leaseclient"
)

// diff_04: a request that CouchDB's endpoints do not know is refused with 403 in a
// fenced database, where CouchDB would say 404 or 405.
func TestDiff04UnknownRequestsAreRefused(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	for _, tc := range [][2]string{{"PATCH", "/doc"}, {"put", "/doc"}, {"PUT", "/_bulk_docs"}, {"POST", "/_find/x"}, {"POST", "/_new_in_a_later_version"}} {
		s.refused(s.via(tc[0], tc[1], `{}`), leaseclient.CodeUnsupported)
	}
}
