package couch

import (
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"hash"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"net/textproto"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// scriptedCouch gives the recorded answers of CouchDB 3.5.2, for documents without conflicts.
type scriptedCouch struct {
	mu   sync.Mutex
	docs map[string]*scriptedDoc
}

// scriptedDoc is one document.
type scriptedDoc struct {
	revs []scriptedRev
}

// scriptedRev is one revision.
type scriptedRev struct {
	rev     string
	deleted bool
	body    map[string]json.RawMessage
	atts    []scriptedAtt
}

// scriptedAtt is one attachment. Only short attachments keep their bytes.
type scriptedAtt struct {
	name, contentType, encoding string
	length                      int64
	data                        []byte
	digest                      string
	revpos                      int
}

// newScriptedCouch starts a server.
func newScriptedCouch(t *testing.T) *url.URL {
	t.Helper()
	srv := httptest.NewServer(&scriptedCouch{docs: make(map[string]*scriptedDoc)})
	t.Cleanup(srv.Close)
	u, err := url.Parse(srv.URL)
	require.NoError(t, err)
	return u
}

// respond writes JSON.
func (c *scriptedCouch) respond(w http.ResponseWriter, code int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(body)
}

// respondError writes an error.
func (c *scriptedCouch) respondError(w http.ResponseWriter, code int, word, reason string) {
	c.respond(w, code, map[string]string{"error": word, "reason": reason})
}

// ServeHTTP implements [http.Handler].
func (c *scriptedCouch) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	parts := strings.Split(strings.Trim(r.URL.EscapedPath(), "/"), "/")
	for i := range parts {
		parts[i], _ = url.PathUnescape(parts[i])
	}
	switch {
	case len(parts) == 1:
		code := 200
		if r.Method == http.MethodPut {
			code = 201
		}
		c.respond(w, code, map[string]bool{"ok": true})
	case len(parts) == 2 && parts[1] == "_bulk_docs":
		// The sidecar forwards a _bulk_docs unchanged only when it has no documents.
		c.respond(w, http.StatusCreated, []string{})
	case len(parts) == 2 && r.Method == http.MethodPut:
		c.put(w, r, parts[0], parts[1])
	case len(parts) == 2:
		c.get(w, r, parts[1])
	default:
		c.getAttachment(w, parts[1], strings.Join(parts[2:], "/"))
	}
}

// sink takes the bytes of an attachment.
type sink struct {
	att  *scriptedAtt
	hash hash.Hash
}

// Write implements [io.Writer].
func (s sink) Write(p []byte) (int, error) {
	s.hash.Write(p)
	s.att.length += int64(len(p))
	if s.att.length <= 4<<20 {
		s.att.data = append(s.att.data, p...)
	}
	return len(p), nil
}

// put stores a document.
func (c *scriptedCouch) put(w http.ResponseWriter, r *http.Request, db, id string) {
	in := io.Reader(r.Body)
	var parts *multipart.Reader
	if ct := r.Header.Get("Content-Type"); strings.HasPrefix(ct, "multipart/related;") {
		_, params, err := mime.ParseMediaType(ct)
		if err != nil {
			c.respondError(w, 400, "bad_request", "boundary")
			return
		}
		parts = multipart.NewReader(r.Body, params["boundary"])
		first, err := parts.NextRawPart()
		if err != nil {
			c.respondError(w, 400, "bad_request", "no document")
			return
		}
		in = first
	}
	var body map[string]json.RawMessage
	if err := json.NewDecoder(in).Decode(&body); err != nil {
		c.respondError(w, 400, "bad_request", "invalid UTF-8 JSON")
		return
	}
	next := scriptedRev{body: body, deleted: string(body["_deleted"]) == "true"}
	var base string
	_ = json.Unmarshal(body["_rev"], &base)
	var old scriptedRev
	c.mu.Lock()
	if d := c.docs[id]; d != nil {
		old = d.revs[len(d.revs)-1]
	}
	c.mu.Unlock()
	dec := json.NewDecoder(bytes.NewReader(body["_attachments"]))
	for tok, err := dec.Token(); err == nil && dec.More(); {
		_ = tok
		var m struct {
			ContentType   string `json:"content_type"`
			Stub, Follows bool
			Length        int64
			EncodedLength int64 `json:"encoded_length"`
			Encoding      string
			Data          []byte
		}
		name, _ := dec.Token()
		if err := dec.Decode(&m); err != nil {
			c.respondError(w, 400, "bad_request", "attachment")
			return
		}
		a := scriptedAtt{name: fmt.Sprint(name), contentType: m.ContentType, encoding: m.Encoding, revpos: gen(old.rev) + 1}
		s := sink{&a, md5.New()}
		switch {
		case m.Stub:
			found := false
			for _, o := range old.atts {
				if o.name == a.name {
					a, found = o, true
				}
			}
			if !found {
				c.respondError(w, 412, "missing_stub", "Invalid attachment stub")
				return
			}
			next.atts = append(next.atts, a)
			continue
		case m.Follows:
			if parts == nil {
				c.respondError(w, 500, "unknown_error", "undefined")
				return
			}
			part, err := parts.NextRawPart()
			if err != nil {
				return
			}
			want := m.Length
			if m.Encoding != "" {
				want = m.EncodedLength
			}
			// CouchDB stores the document as soon as it has the bytes, whatever else may follow.
			if n, err := io.Copy(s, io.LimitReader(part, want)); err != nil || n != want {
				return
			}
		default:
			_, _ = s.Write(m.Data)
		}
		a.digest = "md5-" + base64.StdEncoding.EncodeToString(s.hash.Sum(nil))
		next.atts = append(next.atts, a)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	// A revision that brings its own name along is stored as it is.
	named := r.URL.Query().Get("new_edits") == "false"
	if d := c.docs[id]; d != nil {
		now := d.revs[len(d.revs)-1]
		if !named && now.rev != base && !(now.deleted && base == "") {
			c.respondError(w, 409, "conflict", "Document update conflict.")
			return
		}
		old = now
	}
	for _, k := range []string{"_id", "_rev", "_revisions", "_attachments", "_deleted"} {
		delete(body, k)
	}
	content := fmt.Append(nil, old.rev, body)
	for _, a := range next.atts {
		content = fmt.Append(content, a.name, a.contentType, a.digest)
	}
	sum := md5.Sum(content)
	if next.rev = fmt.Sprintf("%d-%x", gen(old.rev)+1, sum); named {
		next.rev = base
	}
	if c.docs[id] == nil {
		c.docs[id] = &scriptedDoc{}
	}
	c.docs[id].revs = append(c.docs[id].revs, next)
	w.Header().Set("Etag", `"`+next.rev+`"`)
	w.Header().Set("Location", "http://"+r.Host+"/"+db+"/"+url.PathEscape(id))
	code := 201
	if next.deleted {
		code = 200
	}
	c.respond(w, code, map[string]any{"ok": true, "id": id, "rev": next.rev})
}

// gen is the generation of a revision.
func gen(rev string) int {
	var n int
	_, _ = fmt.Sscanf(rev, "%d-", &n)
	return n
}

// show is a revision as GET shows it.
func (v scriptedRev) show(id string, follows, data bool) map[string]any {
	out := map[string]any{"_id": id, "_rev": v.rev}
	for k, raw := range v.body {
		out[k] = raw
	}
	if v.deleted {
		out["_deleted"] = true
	}
	atts := map[string]any{}
	for _, a := range v.atts {
		m := map[string]any{"content_type": a.contentType, "revpos": a.revpos, "digest": a.digest, "length": a.length}
		switch {
		case follows:
			m["follows"] = true
		case data:
			m["data"] = a.data
			delete(m, "length")
		default:
			m["stub"] = true
		}
		atts[a.name] = m
	}
	if len(atts) > 0 {
		out["_attachments"] = atts
	}
	return out
}

// get reads a document.
func (c *scriptedCouch) get(w http.ResponseWriter, r *http.Request, id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.docs[id]
	if d == nil {
		c.respondError(w, 404, "not_found", "missing")
		return
	}
	v := d.revs[len(d.revs)-1]
	q := r.URL.Query()
	switch {
	case q.Get("open_revs") == "all":
		c.respond(w, 200, []any{map[string]any{"ok": v.show(id, false, false)}})
		return
	case q.Get("rev") != "":
		found := false
		for _, o := range d.revs {
			if o.rev == q.Get("rev") {
				v, found = o, true
			}
		}
		if !found {
			c.respondError(w, 404, "not_found", "missing")
			return
		}
	case v.deleted:
		c.respondError(w, 404, "not_found", "deleted")
		return
	}
	w.Header().Set("Etag", `"`+v.rev+`"`)
	if q.Get("attachments") == "true" && r.Header.Get("Accept") == "multipart/related" && len(v.atts) > 0 {
		mw := multipart.NewWriter(w)
		w.Header().Set("Content-Type", `multipart/related; boundary="`+mw.Boundary()+`"`)
		p, _ := mw.CreatePart(textproto.MIMEHeader{"Content-Type": {"application/json"}})
		_ = json.NewEncoder(p).Encode(v.show(id, true, false))
		// The parts come in the order of the names in the document.
		names := map[string]scriptedAtt{}
		for _, a := range v.atts {
			names[a.name] = a
		}
		for _, n := range sortedKeys(names) {
			p, _ := mw.CreatePart(textproto.MIMEHeader{"Content-Disposition": {`attachment; filename="` + n + `"`}})
			_, _ = p.Write(names[n].data)
		}
		_ = mw.Close()
		return
	}
	c.respond(w, 200, v.show(id, false, q.Get("attachments") == "true"))
}

// getAttachment reads an attachment.
func (c *scriptedCouch) getAttachment(w http.ResponseWriter, id, name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.docs[id]; d != nil {
		for _, a := range d.revs[len(d.revs)-1].atts {
			if a.name == name {
				w.Header().Set("Content-Type", a.contentType)
				if a.encoding != "" {
					w.Header().Set("Content-Encoding", a.encoding)
				}
				_, _ = w.Write(a.data)
				return
			}
		}
	}
	c.respondError(w, 404, "not_found", "Document is missing attachment")
}

// scriptedResponses are the recorded requests that scriptedCouch can answer.
var scriptedResponses = []string{
	"put new document", "put without rev on existing", "put with stale rev", "put with malformed rev", "put with rev in body", "put with rev in query",
	"put with If-Match", "put with If-Match unquoted", "query rev and body rev disagree", "body rev and If-Match disagree", "id in body differs from path",
	"put identical body twice, first", "put identical body twice, second", "post new without id", "post new with id", "post existing id",
	"post without content type", "put invalid json", "put empty body", "put array", "put duplicate keys", "put duplicate _rev keys",
	"put big integer ok", "get missing", "delete without rev", "delete with stale rev", "delete with rev", "delete again", "get deleted",
	"recreate deleted without rev", "tombstone with body by put", "delete never existed", "bulk docs mixed", "bulk docs not an array",
	"bulk docs missing docs", "bulk docs empty", "bulk docs non-object member", "copy", "copy onto existing", "copy with destination rev",
	"attachment on existing", "attachment stale rev", "attachment creates document", "document with attachment stub", "update keeping attachment stub",
	"attachment delete", "multipart related put", "inline attachment", "method override header", "encoded slash in id", "trailing slash doc",
}
