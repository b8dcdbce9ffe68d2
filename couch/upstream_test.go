package couch

import (
	"net/http"
	"slices"
	"testing"
)

// TestHeadersAreNamedAsTheServerNamesThem: names are compared as they are written.
func TestHeadersAreNamedAsTheServerNamesThem(t *testing.T) {
	t.Parallel()
	for _, name := range slices.Concat(droppedHeaders, credentialHeaders, ownBodyHeaders) {
		if name != http.CanonicalHeaderKey(name) {
			t.Errorf("%s would never be found", name)
		}
	}
}

// TestForwardedHeadersLeaveTheWorkersAlone: they share their values.
func TestForwardedHeadersLeaveTheWorkersAlone(t *testing.T) {
	t.Parallel()
	in := http.Header{
		"Accept": append(make([]string, 0, 4), "a"), "Connection": {"x-one, close"}, "X-One": {"1"}, "Te": {"trailers"}, "Fencerider-Lease": {"l"},
		"X-Fence-Token": {"7"}, "X-Fencerider-Any": {"1"}, "X-Forwarded-For": {"10.0.0.1"},
	}
	out := forwardHeaders(in)
	if len(out) != 3 || out.Get("Accept") != "a" || out.Get("X-Forwarded-For") != "10.0.0.1" || out["User-Agent"] != nil {
		t.Errorf("%v", out)
	}
	out.Add("Accept", "b")
	out.Set("X-Forwarded-For", "10.0.0.2")
	if got := in["Accept"]; len(got) != 1 || got[:2][1] != "" || in.Get("X-Forwarded-For") != "10.0.0.1" || len(in) != 8 {
		t.Errorf("%q %v", got[:2], in)
	}
}
