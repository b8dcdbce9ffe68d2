package couch

import (
	"net/http"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestHeaderNamesAreCanonical: names are compared as they are written.
func TestHeaderNamesAreCanonical(t *testing.T) {
	t.Parallel()
	for _, name := range slices.Concat(droppedHeaders, credentialHeaders, workerBodyHeaders) {
		if name != http.CanonicalHeaderKey(name) {
			t.Errorf("%s would never be found", name)
		}
	}
}

// TestForwardHeadersDoesNotModifyItsInput: they share their values.
func TestForwardHeadersDoesNotModifyItsInput(t *testing.T) {
	t.Parallel()
	in := http.Header{
		"Accept": append(make([]string, 0, 4), "a"), "Connection": {"x-one, close"}, "X-One": {"1"}, "Te": {"trailers"}, "Fencerider-Lease": {"l"},
		"X-Fence-Token": {"7"}, "X-Fencerider-Any": {"1"}, "X-Forwarded-For": {"10.0.0.1"},
	}
	out := forwardHeaders(in)
	if assert.Len(t, out, 3) {
		assert.Equal(t, "a", out.Get("Accept"), "%v", out)
		assert.Equal(t, "10.0.0.1", out.Get("X-Forwarded-For"), "%v", out)
		assert.Nil(t, out["User-Agent"], "%v", out)
	}
	out.Add("Accept", "b")
	out.Set("X-Forwarded-For", "10.0.0.2")
	if got := in["Accept"]; assert.Len(t, got, 1, "%v", in) {
		assert.Empty(t, got[:2][1], "%q %v", got[:2], in)
		assert.Equal(t, "10.0.0.1", in.Get("X-Forwarded-For"), "%q %v", got[:2], in)
		assert.Len(t, in, 8, "%q", got[:2])
	}
}
