package couch

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// filterStamps sends a text through the filter, in the pieces that the reader returns.
func filterStamps(t *testing.T, r io.Reader) string {
	t.Helper()
	b, err := io.ReadAll(&stampFilter{in: io.NopCloser(r), key: []byte(`"fence"`)})
	require.NoError(t, err)
	return string(b)
}

func TestStampsAreRemovedFromAStream(t *testing.T) {
	t.Parallel()
	st := stampText(5, 1, "c")
	for in, want := range map[string]string{
		`{"a":1,"fence":` + st + `}`:                                       `{"a":1}`,
		`{"fence":` + st + `,"a":1}`:                                       `{"a":1}`,
		`{"fence":` + st + `}`:                                             `{}`,
		`{ "x" : [ 1 , {"fence" : ` + st + ` , "b" : "}\"{" } ] }`:         `{ "x" : [ 1 , {  "b" : "}\"{" } ] }`,
		`{"fence":{"mine":1},"a":"\"fence\":{"}`:                           `{"fence":{"mine":1},"a":"\"fence\":{"}`,
		`{"fence":7,"b":{"fence":null}}`:                                   `{"fence":7,"b":{"fence":null}}`,
		`{"fence":{"long":"` + strings.Repeat("x", maxStampBuffer) + `"}}`: `{"fence":{"long":"` + strings.Repeat("x", maxStampBuffer) + `"}}`,
		"{\"seq\":1,\"doc\":{\"a\":1,\"fence\":" + st + "}}\n\n{\"b\":2}":  "{\"seq\":1,\"doc\":{\"a\":1}}\n\n{\"b\":2}",
		"event: heartbeat\ndata: \n\ndata: {\"fence\":" + st + "}\nid: 5":  "event: heartbeat\ndata: \n\ndata: {}\nid: 5",
		`{"cut":{"fence":{"lock_key":"k`:                                   `{"cut":{"fence":{"lock_key":"k`,
		`"fence"`:                                                          `"fence"`, ``: ``, `[]`: `[]`,
	} {
		for _, r := range []io.Reader{strings.NewReader(in), iotest.OneByteReader(strings.NewReader(in)), iotest.HalfReader(strings.NewReader(in))} {
			if got := filterStamps(t, r); got != want {
				t.Errorf("%s\nbecame %s\nwant   %s", in, got, want)
			}
		}
	}
}

// requireFilteredAsByteByByte checks that the copying of whole strings changes no result.
func requireFilteredAsByteByByte(t *testing.T, text string) {
	t.Helper()
	slow := &stampFilter{key: []byte(`"fence"`)}
	for _, c := range []byte(text) {
		slow.processByte(c)
	}
	slow.flush()
	inHalves := io.MultiReader(strings.NewReader(text[:len(text)/2]), strings.NewReader(text[len(text)/2:]))
	require.Equal(t, slow.out.String(), filterStamps(t, inHalves), "%q", text)
}

func TestStringsAreFilteredAsByteByByte(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(1, 2))
	pieces := []string{`{`, `}`, `[`, `]`, `,`, `:`, ` `, `"`, `\`, `text`, `"a":"\"\\\n"`, `"fence":`, `{"fence":` + stampText(5, 1, "c")}
	for range 2_000 {
		text := "{"
		for range r.IntN(20) {
			text += pieces[r.IntN(len(pieces))]
		}
		requireFilteredAsByteByByte(t, text)
	}
}

// FuzzHideStamps checks that the filter removes only stamps.
func FuzzHideStamps(f *testing.F) {
	for _, s := range []string{`{"a":[1,{"b":"\\"}],"fence":1}`, `{"fence":{"x":{}},"":[]}`, `[{"fence":[]},"fence",{"fence":"{"}]`, "{ \"fence\" :\n{ } ,\"c\":1}"} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		requireFilteredAsByteByByte(t, string(in))
		var want any
		if json.Unmarshal(in, &want) != nil {
			return
		}
		got := filterStamps(t, iotest.OneByteReader(bytes.NewReader(in)))
		if !strings.Contains(string(in), "lock_key") && got != string(in) {
			t.Fatalf("%q became %q", in, got)
		}
		// With one stamp at the beginning and one at the end, both are removed and everything else
		// stays.
		if m, ok := want.(map[string]any); ok {
			if _, has := m["fence"]; has {
				return
			}
			i := bytes.IndexByte(in, '{')
			comma := ","
			if len(m) == 0 {
				comma = ""
			}
			stamped := string(in[:i+1]) + `"fence":` + stampText(5, 1, "c") + comma + string(in[i+1:])
			var back any
			if err := json.Unmarshal([]byte(filterStamps(t, strings.NewReader(stamped))), &back); err != nil || !reflect.DeepEqual(back, want) {
				t.Fatalf("%q became %v (%v)", stamped, back, err)
			}
		}
	})
}

// parsePolicy parses the couch half of a policy for the test's database.
func (s *setup) parsePolicy(couch string) {
	s.t.Helper()
	p, err := policy.Parse([]byte("version: 1\ndefaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}\ncouch:\n"+strings.ReplaceAll(couch, "DB", s.db)), policy.ParseOptions{})
	require.NoError(s.t, err)
	s.policy = p
}

func TestPolicyHidesStampsFromReaders(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.parsePolicy("  stamp_on_reads: hide\n  rules: [{database: DB, identity: {target_id: x}}]\n")
	rev := s.must(s.via("PUT", "/doc", `{"n":1.50,"z":{"fence":{"mine":true}},"_attachments":{"a":{"content_type":"application/json","data":"`+"eyJhIjoxfQ=="+`"}}}`), 201).member("rev")
	for _, path := range []string{"/doc", "/_all_docs?include_docs=true", "/_changes?include_docs=true", "/doc?rev=" + rev} {
		r := s.must(s.via("GET", path, "", "Accept", "application/json"), 200)
		assert.NotContains(t, r.body, "lock_key", path)
		assert.Contains(t, r.body, `"fence":{"mine":true}`, path)
		assert.True(t, json.Valid([]byte(r.body)), "json.Valid([]byte(r.body)) is false: %s: %s", path, r.body)
	}
	r := s.must(s.do("POST", s.url+"/"+s.db+"/_find", `{"selector":{"n":1.5}}`, map[string]string{"Accept": "application/json"}), 200)
	assert.NotContains(t, r.body, "lock_key")
	assert.Contains(t, r.body, `"mine":true`)
	if r := s.must(s.via("GET", "/doc/a", ""), 200); r.body != `{"a":1}` {
		t.Errorf("attachment %q", r.body)
	}
	// A document that was read without its stamp can be written back, and gets a new stamp.
	doc := s.must(s.via("GET", "/doc", "", "Accept", "application/json"), 200).body
	s.must(s.via("PUT", "/doc", doc), 201)
	if s.stampOf("/doc").Token != 5 {
		t.Error("stamp")
	}
	s.requireCommitsEnded()
}

func TestFirstStampFollowsTheRuleAndIsReported(t *testing.T) {
	t.Parallel()
	var told []leaseclient.Ref
	s := newSetup(t, func(o *Options) { o.OnFirstStamp = func(r leaseclient.Ref) { told = append(told, r) } })
	s.parsePolicy("  rules:\n    - {database: DB, documents: \"strict:*\", identity: {target_id: x}, unstamped: refuse}\n    - {database: DB, identity: {target_id: x}, unstamped: take}\n")
	revs := map[string]string{}
	for _, id := range []string{"strict:1", "old1", "old2"} {
		revs[id] = s.must(s.do("PUT", s.direct+"/"+s.db+"/"+id, `{"before":true}`, nil), 201).member("rev")
	}
	s.refused(s.via("PUT", "/strict:1", `{"_rev":"`+revs["strict:1"]+`"}`), leaseclient.CodePolicyDenied)
	s.refused(s.via("DELETE", "/strict:1?rev="+revs["strict:1"], ""), leaseclient.CodePolicyDenied)
	s.must(s.via("PUT", "/strict:new", `{}`), 201)
	if len(told) != 0 {
		t.Errorf("told of %v", told)
	}
	next := s.must(s.via("PUT", "/old1", `{"_rev":"`+revs["old1"]+`"}`), 201).member("rev")
	s.must(s.via("POST", "/_bulk_docs", fmt.Sprintf(`{"docs":[{"_id":"old2","_rev":%q},{"_id":"new"}]}`, revs["old2"])), 201)
	s.must(s.via("PUT", "/old1", `{"_rev":"`+next+`"}`), 201)
	if len(told) != 2 || told[0].LeaseID != "lease_x_5" {
		t.Errorf("told of %v", told)
	}
	if s.stored("/strict:1").member("_rev") != revs["strict:1"] || s.stampOf("/old2").Token != 5 {
		t.Error("stored")
	}
	s.requireCommitsEnded()
}

func TestSharedDocumentsMoveBetweenLocks(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.parsePolicy("  rules:\n    - {database: DB, documents: \"shared:*\", identity: {target_id: \"{header.x-target}\"}, locks: shared}\n    - {database: DB, identity: {target_id: \"{header.x-target}\"}}\n")
	s.leases.Refs = []leaseclient.Ref{fencetest.Ref("x", 7), fencetest.Ref("y", 2)}
	put := func(target, id, rev string) reply {
		t.Helper()
		body := `{}`
		if rev != "" {
			body = `{"_rev":"` + rev + `"}`
		}
		return s.via("PUT", "/"+id, body, "X-Target", target)
	}
	rev := s.must(put("x", "shared:1", ""), 201).member("rev")
	rev = s.must(put("y", "shared:1", rev), 201).member("rev")
	rev = s.must(put("x", "shared:1", rev), 201).member("rev")
	// For stamps of one lock, the tokens still count.
	s.leases.Refs = []leaseclient.Ref{fencetest.Ref("x", 6), fencetest.Ref("y", 2)}
	s.refused(put("x", "shared:1", rev), leaseclient.CodeLost)
	rev = s.must(put("y", "shared:1", rev), 201).member("rev")
	if s.stampOf("/shared:1").Token != 2 || s.stored("/shared:1").member("_rev") != rev {
		t.Error("stored")
	}
	// Where documents are not shared, the first lock keeps them.
	own := s.must(put("x", "own", ""), 201).member("rev")
	s.refused(put("y", "own", own), leaseclient.CodeLockMismatch)
	s.requireCommitsEnded()
}

func TestDesignDocumentsAndIndexesByPolicy(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.parsePolicy("  rules:\n    - {database: DB, documents: \"_design/*\", identity: {target_id: x}}\n    - {database: DB, identity: {target_id: x}}\n  open:\n    - {database: DB, endpoints: [_index]}\n")
	rev := s.must(s.via("PUT", "/_design/d", `{"views":{}}`), 201).member("rev")
	rev = s.must(s.via("PUT", "/_design%2Fd", `{"views":{},"v":2,"_rev":"`+rev+`"}`), 201).member("rev")
	rev = s.must(s.via("PUT", "/_design/d/code.js?rev="+rev, "x"), 201).member("rev")
	s.must(s.via("COPY", "/_design/d", "", "Destination", "_design/e"), 201)
	if s.stampOf("/_design/d").Token != 5 || s.stampOf("/_design/e").Token != 5 {
		t.Error("stamps")
	}
	s.leases.Refs = []leaseclient.Ref{fencetest.Ref("x", 4)}
	s.refused(s.via("DELETE", "/_design/d?rev="+rev, ""), leaseclient.CodeLost)
	s.must(s.via("POST", "/_index", `{"index":{"fields":["n"]},"name":"n","ddoc":"n"}`), 200)
	if s.stored("/_design/d").member("_rev") != rev || s.stored("/_design/n").code != 200 {
		t.Error("stored")
	}
	s.requireCommitsEnded()
}
