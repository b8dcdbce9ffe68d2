package couch

import (
	"strings"
	"testing"
)

// diff_07: bodies of fenced writes are bounded by the sidecar's own limits, in
// bytes after decompression, in documents of one _bulk_docs, and in depth.
func TestDiff07OwnLimits(t *testing.T) {
	t.Parallel()
	s := newSetup(t, func(o *Options) { o.MaxBody = 10_000; o.MaxBulkDocs = 2 })
	for _, r := range []reply{
		s.via("PUT", "/doc", `{"a":"`+strings.Repeat("x", 10_000)+`"}`),
		s.via("POST", "/_bulk_docs", `{"docs":[{},{},{}]}`),
	} {
		if r.code != 413 || r.header.Get("Fencerider-Code") != "too_large" {
			t.Errorf("%d %s", r.code, r.body)
		}
	}
	s.must(s.via("PUT", "/doc", `{"a":`+strings.Repeat("[", 4096)+strings.Repeat("]", 4096)+`}`), 400)
}
