package couch

import (
	"strings"
	"testing"
)

// diff_07: bodies of fenced writes are bounded by the sidecar's own limits, in
// bytes after decompression, in documents of one _bulk_docs, and in depth.
func TestDiff07SidecarLimits(t *testing.T) {
	t.Parallel()
	s := newSetup(t, func(o *Options) { o.MaxBody = 10_000; o.MaxBulkDocs = 2 })
	for limit, r := range map[string]reply{
		"10000 bytes":          s.via("PUT", "/doc", `{"a":"`+strings.Repeat("x", 10_000)+`"}`),
		"2 documents":          s.via("POST", "/_bulk_docs", `{"docs":[{},{},{}]}`),
		"4096 levels":          s.via("PUT", "/doc", `{"a":`+strings.Repeat("[", 4096)+strings.Repeat("]", 4096)+`}`),
		"4096 characters":      s.via("PUT", "/doc", `{"a":`+strings.Repeat("1", 4097)+`}`),
		"of 4096 levels":       s.via("POST", "/_bulk_docs", `{"docs":[{},`+strings.Repeat("[", 4096)+strings.Repeat("]", 4096)+`]}`),
		"256 query parameters": s.via("GET", "/doc?"+strings.Repeat("a=1&", 257), ""),
	} {
		if r.code != 413 || r.header.Get("Fencerider-Code") != "too_large" || !strings.Contains(r.body, limit) {
			t.Errorf("the refusal must name the limit of %s: %d %s", limit, r.code, r.body)
		}
	}
}
