package couch

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
)

// TestFormWithSameOriginRefererIsAccepted: the page knows the sidecar as the server.
func TestFormWithSameOriginRefererIsAccepted(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	var err error
	s.policy, err = policy.Parse([]byte("version: 1\ncouch: {rules: [{database: '*', fence: off}]}\n"), policy.ParseOptions{})
	require.NoError(t, err)
	const form = "--x\r\nContent-Disposition: form-data; name=\"_doc\"\r\n\r\n{\"n\":1}\r\n--x--\r\n"
	for referer, code := range map[string]int{s.url + "/page": 201, "http://evil.example/page": 400, "http://" + s.up.Host + ".evil.example/": 400} {
		r := s.via("POST", "/doc"+string(rune('a'+code%7)), form, "Content-Type", "multipart/form-data; boundary=x", "Referer", referer)
		assert.Equal(t, code, r.code, "%s: %s", referer, r.body)
	}
}

func TestBoundaryNeedsNoQuotes(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	for i, boundary := range []string{"ab/c+d==", "----=_Part_0"} {
		body := strings.ReplaceAll("--B\r\nContent-Type: application/json\r\n\r\n"+`{"_attachments":{"a":{"follows":true,"length":2}}}`+"\r\n--B\r\n\r\nhi\r\n--B--", "B", boundary)
		path := fmt.Sprint("/doc", i)
		s.must(s.via("PUT", path, body, "Content-Type", "multipart/related; boundary="+boundary+"; type=application/json"), 201)
		if got := s.stored(path + "/a"); got.body != "hi" {
			t.Errorf("stored %s", got.body)
		}
	}
}
