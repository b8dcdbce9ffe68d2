package couch

import (
	"testing"
)

// TestIllegalIDsGetCouchDBsError covers ids in the path and in the body.
func TestIllegalIDsGetCouchDBsError(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	type ask struct{ method, path, body string }
	var asks []ask
	for _, path := range []string{"/_other", "/_", "/_design", "/_design%2F", "/_local", "/_local%2F"} {
		asks = append(asks, ask{"PUT", path, `{}`}, ask{"PUT", path + "?batch=ok", `{}`}, ask{"DELETE", path, ""}, ask{"COPY", path, ""})
	}
	asks = append(asks, ask{"PUT", "/_other/attachment", "x"}, ask{"DELETE", "/_other/attachment", ""})
	for _, id := range []string{`"_other"`, `"_design"`, `"_design/"`, `"_local/"`, `""`, `5`, `null`} {
		asks = append(asks, ask{"POST", "", `{"_id":` + id + `}`}, ask{"POST", "/_bulk_docs", `{"docs":[{"_id":"good"},{"_id":` + id + `}]}`})
	}
	for _, a := range asks {
		direct := s.do(a.method, s.direct+"/"+s.db+a.path, a.body, map[string]string{"Destination": "copy"})
		through := s.via(a.method, a.path, a.body, "Destination", "copy")
		if direct.code < 400 || direct.code != through.code || direct.body != through.body {
			t.Errorf("%v: directly %d %s, through the sidecar %d %s", a, direct.code, direct.body, through.code, through.body)
		}
	}
	s.must(s.stored("/good"), 404)
	s.requireCommitsEnded()
}
