package couch

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
)

// recorded is one request to CouchDB 3.5.2 and its answer.
type recorded struct {
	Name    string
	Note    string
	Request struct {
		Method  string
		Path    string
		Headers map[string]string
		Auth    bool
		Body    json.RawMessage
	}
	Response struct {
		Status  int
		Headers map[string]string
		JSON    any
		Text    *string
	}
}

// recordings reads what a CouchDB 3.5.2 answered, in order.
func recordings(t *testing.T) []recorded {
	t.Helper()
	f, err := os.Open("testdata/couchdb-3.5.2.jsonl")
	require.NoError(t, err)
	defer f.Close()
	var out []recorded
	sc := bufio.NewScanner(f)
	sc.Buffer(nil, 1<<20)
	for sc.Scan() {
		var r recorded
		require.NoError(t, json.Unmarshal(sc.Bytes(), &r))
		out = append(out, r)
	}
	return out
}

// revText finds revisions.
var revText = regexp.MustCompile(`\b\d+-[0-9a-f]{32}\b`)

// idText finds ids that the server or the sidecar has chosen.
var idText = regexp.MustCompile(`\b[0-9a-f]{32}\b`)

// side is one of two ways to the server: directly, or through the sidecar. The revisions in the
// recording are replaced by those that the server has returned on this way.
type side struct {
	s    *setup
	base string
	db   string
	revs map[string]string
}

// own replaces the database and the revisions in a recorded text about one document.
func (d *side) own(text, id string) string {
	text = strings.ReplaceAll(text, "tran%73cript", strings.Replace(d.db, "t", "%74", 1))
	text = strings.ReplaceAll(text, "transcript", d.db)
	return revText.ReplaceAllStringFunc(text, func(rev string) string {
		if mine, ok := d.revs[id+" "+rev]; ok {
			return mine
		}
		return rev
	})
}

// ownBody is own for a body that may name several documents.
func (d *side) ownBody(body, id string) string {
	var bulk struct {
		Docs []json.RawMessage `json:"docs"`
	}
	if strings.HasPrefix(id, "_bulk") && json.Unmarshal([]byte(body), &bulk) == nil {
		for _, doc := range bulk.Docs {
			var m struct {
				ID string `json:"_id"`
			}
			_ = json.Unmarshal(doc, &m)
			body = strings.Replace(body, string(doc), d.own(string(doc), m.ID), 1)
		}
		return body
	}
	return d.own(body, id)
}

// learn remembers which revision corresponds to a recorded one. Documents with the same content
// have the same revision, but not when they carry a stamp.
func (d *side) learn(then, now any, id string) {
	switch then := then.(type) {
	case map[string]any:
		now, ok := now.(map[string]any)
		if !ok {
			return
		}
		for _, k := range []string{"id", "_id"} {
			if v, ok := then[k].(string); ok {
				id = v
			}
		}
		for k := range then {
			d.learn(then[k], now[k], id)
		}
	case []any:
		if now, ok := now.([]any); ok {
			for i := range min(len(then), len(now)) {
				d.learn(then[i], now[i], id)
			}
		}
	case string:
		if now, ok := now.(string); ok && revText.MatchString(then) && revText.MatchString(now) {
			d.revs[id+" "+then] = now
		}
	}
}

// replay sends one recorded request.
func (d *side) replay(r recorded) reply {
	d.s.t.Helper()
	body := ""
	var text string
	switch {
	case len(r.Request.Body) == 0 || string(r.Request.Body) == "null":
	case json.Unmarshal(r.Request.Body, &text) == nil:
		if body = text; strings.HasPrefix(text, "base64:") {
			b, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(text, "base64:"))
			require.NoError(d.s.t, err)
			body = string(b)
		}
	default:
		body = string(r.Request.Body)
	}
	path, _, _ := strings.Cut(r.Request.Path, "?")
	id := strings.SplitN(path+"//", "/", 4)[2]
	if id == "_purge" {
		id = "bigint2"
	}
	if strings.HasPrefix(body, "<") {
		// The recording has only the length of this body.
		body = `{"gz":true}`
	}
	header := map[string]string{"Content-Type": ""}
	for k, v := range r.Request.Headers {
		of := id
		if to, _, found := strings.Cut(v, "?"); found && k == "Destination" {
			of = to
		}
		header[k] = d.own(v, of)
	}
	body = d.ownBody(body, id)
	if header["Content-Encoding"] == "gzip" {
		body = gzipped(body)
	}
	user := d.s.user
	if !r.Request.Auth {
		d.s.user = nil
	}
	defer func() { d.s.user = user }()
	target := d.own(r.Request.Path, id)
	if r.Name == "create database" {
		// With one shard, feeds have a fixed order.
		target += "?q=1"
	}
	got := d.s.do(r.Request.Method, d.base+target, body, header)
	var now any
	_ = json.Unmarshal([]byte(got.body), &now)
	d.learn(r.Response.JSON, now, id)
	return got
}

// gzipped compresses a body.
func gzipped(body string) string {
	var z bytes.Buffer
	w := gzip.NewWriter(&z)
	_, _ = io.WriteString(w, body)
	_ = w.Close()
	return z.String()
}

// normalizedResponse returns an answer without the parts that differ from run to run.
func (d *side) normalizedResponse(r reply) string {
	var b strings.Builder
	fmt.Fprintln(&b, r.code)
	for _, k := range slices.Sorted(maps.Keys(r.header)) {
		switch k {
		case "Date", "X-Couch-Request-Id", "X-Couchdb-Body-Time", "Content-Length", "Transfer-Encoding", "X-Couch-Update-Newrev", "Server":
			// The length depends on the stamp, and answers that the sidecar gives in
			// CouchDB's words name no server: diff_01.
			continue
		}
		v := strings.Join(r.header[k], ", ")
		if k == "Etag" {
			// The Etag of a feed or a view depends on its sequence.
			v = fmt.Sprint(revText.MatchString(v) || idText.MatchString(v))
		}
		if k == "Location" {
			v = strings.ReplaceAll(v, d.base, "http://HOST")
		}
		v = idText.ReplaceAllString(v, "ID")
		fmt.Fprintf(&b, "%s: %s\n", k, strings.ReplaceAll(v, d.db, "DB"))
	}
	body := r.body
	var v any
	if json.Unmarshal([]byte(body), &v) == nil {
		var out bytes.Buffer
		enc := json.NewEncoder(&out)
		enc.SetIndent("", " ")
		_ = enc.Encode(unstamped(v))
		body = out.String()
	}
	body = revText.ReplaceAllStringFunc(body, func(rev string) string {
		gen, _, _ := strings.Cut(rev, "-")
		return gen + "-REV"
	})
	return b.String() + strings.ReplaceAll(body, d.db, "DB")
}

// unstamped removes the parts of an answer that may differ: stamps, sequences, ids that the server
// or the sidecar has chosen, and times.
func unstamped(v any) any {
	switch v := v.(type) {
	case map[string]any:
		for k, m := range v {
			switch k {
			case "fence":
				if s, ok := m.(map[string]any); ok && s["commit_id"] != nil {
					delete(v, k)
					continue
				}
			case "seq", "last_seq", "update_seq", "purge_seq", "uuid", "instance_start_time", "sizes", "execution_stats", "bookmark", "pending":
				v[k] = "…"
				continue
			}
			v[k] = unstamped(m)
		}
	case []any:
		for i := range v {
			v[i] = unstamped(v[i])
		}
	case string:
		if len(v) == 32 && strings.Trim(v, "0123456789abcdef") == "" {
			return "ID"
		}
	}
	return v
}

// intendedDifferences lists the recorded requests whose answers differ on purpose, even with a policy that
// opens everything. Each has the name of the test that shows the difference.
var intendedDifferences = map[string]string{
	"validate rejects":       "diff_02: a document without a stamp gets one",
	"validate accepts":       "diff_02: and so the one before it was stored",
	"validate stale token":   "diff_02: the worker's own stamp is replaced",
	"validate in bulk":       "diff_02",
	"validate on attachment": "diff_02: and the recorded revision is not there",
	"double slash":           "diff_02",
	"dot segment":            "diff_02",
	"all docs post keys":     "diff_02: more documents are there",
	"encoded db name":        "diff_02: more documents are there",
	"put delete missing":     "diff_03",
	"method not allowed":     "diff_04",
}

// openPolicy fences every document of a database and opens everything else.
func openPolicy(t *testing.T, dbs ...string) *policy.Policy {
	t.Helper()
	text := "version: 1\ndefaults: {tenant_id: t, program_id: p, target_namespace: n, target_id: x, actor_name: a}\ncouch:\n  rules:\n"
	for _, db := range dbs {
		text += "    - {database: " + db + ", documents: \"_design/*\", identity: {target_id: x}}\n    - {database: " + db + ", identity: {target_id: x}}\n"
	}
	text += "  open:\n    - {database: \"*\", endpoints: ["
	for i, e := range policy.Endpoints() {
		if i > 0 {
			text += ", "
		}
		text += string(e)
	}
	p, err := policy.Parse([]byte(text+"]}\n"), policy.ParseOptions{})
	require.NoError(t, err)
	return p
}

func TestResponsesMatchCouchDB(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	through := &side{s, s.url, s.db + "v", map[string]string{}}
	direct := &side{s, s.direct, s.db + "d", map[string]string{}}
	s.policy = openPolicy(t, "\"*\"")
	t.Cleanup(func() {
		s.do("DELETE", direct.base+"/"+direct.db, "", nil)
		s.do("DELETE", direct.base+"/"+through.db, "", nil)
	})
	for _, r := range recordings(t) {
		if r.Name == "wrong password" {
			// The recording does not hold the password.
			continue
		}
		a, b := direct.replay(r), through.replay(r)
		// The recording has only the length of this body, so no body is sent.
		if a.code != r.Response.Status && r.Response.Status != http.StatusMovedPermanently && !bytes.HasPrefix(r.Request.Body, []byte(`"<`)) {
			t.Errorf("%s: this server answers %d, the recorded one %d", r.Name, a.code, r.Response.Status)
		}
		if r.Name == "find" {
			// The answer contains the document whose id the server or the sidecar has chosen, or
			// one that comes before it.
			a.body, b.body = "", ""
		}
		want, got := direct.normalizedResponse(a), through.normalizedResponse(b)
		if (want != got) != (intendedDifferences[r.Name] != "") {
			t.Errorf("%s: %s %s\ndirectly:\n%s\nthrough the sidecar:\n%s", r.Name, r.Request.Method, r.Request.Path, want, got)
		}
	}
	s.requireCommitsEnded()
}

// TestResponsesMatchRecordings sends recorded requests through the sidecar to a scripted
// server and compares what the worker hears with the recording.
func TestResponsesMatchRecordings(t *testing.T) {
	t.Parallel()
	s := setupAt(t, newScriptedCouch(t))
	through := &side{s, s.url, s.db, map[string]string{}}
	asked := 0
	for _, r := range recordings(t) {
		if !slices.Contains(scriptedResponses, r.Name) {
			continue
		}
		asked++
		got := through.replay(r)
		if got.code != r.Response.Status {
			t.Errorf("%s: %d %s, recorded %d %v", r.Name, got.code, got.body, r.Response.Status, r.Response.JSON)
		}
		if then, ok := r.Response.JSON.(map[string]any); ok {
			for _, k := range []string{"error", "reason"} {
				if want, _ := then[k].(string); got.member(k) != want {
					t.Errorf("%s: %s %q, recorded %q", r.Name, k, got.member(k), want)
				}
			}
		}
		for _, k := range []string{"etag", "location"} {
			if _, recorded := r.Response.Headers[k]; recorded != (got.header.Get(k) != "") {
				t.Errorf("%s: %s %q, recorded %q", r.Name, k, got.header.Get(k), r.Response.Headers[k])
			}
		}
	}
	if asked != len(scriptedResponses) {
		t.Errorf("%d requests of %d are in the recording", asked, len(scriptedResponses))
	}
	s.requireCommitsEnded()
}
