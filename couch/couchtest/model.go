// Package couchtest simulates a single CouchDB node in memory, for tests that run without a server
// or a real clock.
package couchtest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence"
)

// Node is one revision in the revision tree of a simulated document.
type Node struct {
	Rev, Parent string
	Deleted     bool
	Body        map[string]json.RawMessage
	Stamp       *fence.Stamp
	// ResolvesConflict is set if the stamp marks this revision as a tombstone that only removes the
	// losing leaf of a conflict.
	ResolvesConflict bool
}

// Document is a simulated document with its full revision tree, as a single CouchDB node stores it.
type Document struct {
	Nodes map[string]*Node
	Order []*Node
}

// Leaves returns the revisions that have no children, in the order in which they were written.
func (d *Document) Leaves() []*Node {
	parents := make(map[string]bool, len(d.Order))
	for _, n := range d.Order {
		parents[n.Parent] = true
	}
	var out []*Node
	for _, n := range d.Order {
		if !parents[n.Rev] {
			out = append(out, n)
		}
	}
	return out
}

// Winner returns the winning revision according to CouchDB's rules, or nil if the document has no
// revisions.
func (d *Document) Winner() *Node {
	var best *Node
	for _, n := range d.Leaves() {
		if best == nil || best.Deleted && !n.Deleted || best.Deleted == n.Deleted && RevOf(best.Rev).Less(RevOf(n.Rev)) {
			best = n
		}
	}
	return best
}

// RevOf parses a revision string. It returns the zero revision if s is invalid.
func RevOf(s string) request.Revision {
	rev, _ := request.ParseRevision(s)
	return rev
}

// Server simulates one CouchDB node with one database. It handles revisions the way CouchDB 3.3
// does in merge_rev_tree.
type Server struct {
	Docs map[string]*Document
	// Rule selects the database's validation function.
	Rule Rule
	// WritersSource is the validation function source that the server reports when Rule is
	// [ByRole].
	WritersSource string
	// SessionExpired makes the server answer requests from the [Session] user with 401.
	SessionExpired bool
	// OnStored, if set, is called for each new revision n, with the winning revisions before and
	// after the write.
	OnStored func(id string, n *Node, before, after *Node)
	seq      int
}

// Rule identifies a simulated validation function. In addition to its own check, every rule throws
// a string for the document [ForbiddenID], which produces a 500 response.
type Rule int

const (
	// OnlyBob refuses writes from every user except bob, including the sidecar's user.
	OnlyBob Rule = iota
	// NotEve refuses writes from the user eve and allows all others.
	NotEve
	// ByRole simulates the recommended role-based validation function, under which the user eve has
	// read-only access.
	ByRole
	// MustChange refuses a revision that has the same content as its parent. It therefore refuses
	// all barrier revisions, which settlement writes with unchanged content.
	MustChange
	// Anybody lets every user write.
	Anybody
	// NumRules is the number of rules.
	NumRules
)

// ForbiddenID is the id of a document that nobody may write.
const ForbiddenID = "never"

// Session is a user name that stands for a session of the user bob. Set SessionExpired to make it
// expire.
const Session = "session"

// MayWrite reports whether the validation function lets a user write a document.
func (c *Server) MayWrite(user, id string) bool {
	switch {
	case id == ForbiddenID, user == "wrong":
		return false
	case c.Rule == OnlyBob:
		return user == "bob" || user == Session
	}
	return user != "eve" || c.Rule != NotEve && c.Rule != ByRole
}

// validate runs the simulated validation function. It returns the error response, or nil if the
// write is allowed.
func (c *Server) validate(user, id string, body map[string]json.RawMessage) *http.Response {
	var old *Node
	if d := c.Docs[id]; d != nil {
		old = d.Nodes[strings.Trim(string(body["_rev"]), `"`)]
	}
	switch {
	case id == ForbiddenID:
		return Error(500, "unknown_error", "no")
	case !c.MayWrite(user, id), c.Rule == MustChange && old != nil && old.Body["ok"] != nil && bytes.Equal(old.Body["ok"], body["ok"]):
		return Error(403, "forbidden", "no")
	}
	return nil
}

// Reply returns a response with a JSON body.
func Reply(code int, body any) *http.Response {
	b, _ := json.Marshal(body)
	return &http.Response{StatusCode: code, Header: http.Header{"Server": {"CouchDB/model"}, "Content-Type": {"application/json"}}, Body: io.NopCloser(bytes.NewReader(b)), ContentLength: int64(len(b))}
}

// Error returns an error response in CouchDB's format.
func Error(code int, word, reason string) *http.Response {
	return Reply(code, map[string]string{"error": word, "reason": reason})
}

// Serve handles a request as CouchDB does.
func (c *Server) Serve(method string, u *url.URL, user string, body []byte) *http.Response {
	if user == "wrong" || user == Session && c.SessionExpired {
		return Error(401, "unauthorized", "Name or password is incorrect.")
	}
	id := strings.TrimPrefix(u.Path, "/db/")
	q := u.Query()
	switch {
	case id == "/_session":
		roles := []string{"fencerider-worker"}
		if user == "eve" {
			roles = []string{"fencerider-reader"}
		}
		return Reply(200, map[string]map[string][]string{"userCtx": {"roles": roles}})
	case id == "_revs_diff":
		return c.revsDiff(body)
	case id == "_bulk_docs":
		return c.bulk(user, body)
	case id == "_all_docs":
		return c.listDesignDocs()
	case method == http.MethodPut:
		return c.Put(id, user, q.Get("new_edits") == "false", body)
	}
	d := c.Docs[id]
	if d == nil {
		return Error(404, "not_found", "missing")
	}
	switch {
	case q.Get("open_revs") == "all":
		var rows []any
		for _, n := range d.Leaves() {
			rows = append(rows, map[string]any{"ok": d.render(id, n, true)})
		}
		return Reply(200, rows)
	case q.Get("rev") != "":
		if n := d.Nodes[q.Get("rev")]; n != nil && n.Body != nil {
			return Reply(200, d.render(id, n, false))
		}
		return Error(404, "not_found", "missing")
	}
	w := d.Winner()
	if w.Deleted {
		return Error(404, "not_found", "deleted")
	}
	res := Reply(200, d.render(id, w, false))
	res.Header.Set("Etag", `"`+w.Rev+`"`)
	return res
}

// render returns revision n in the JSON form that CouchDB serves. If revs is set, the result
// includes _revisions.
func (d *Document) render(id string, n *Node, revs bool) map[string]any {
	out := map[string]any{"_id": id, "_rev": n.Rev}
	for k, v := range n.Body {
		out[k] = v
	}
	if n.Deleted {
		out["_deleted"] = true
	}
	if revs {
		var ids []string
		for m := n; m != nil; m = d.Nodes[m.Parent] {
			ids = append(ids, RevOf(m.Rev).Hash)
		}
		out["_revisions"] = map[string]any{"start": RevOf(n.Rev).Gen, "ids": ids}
	}
	return out
}

// revsDiff reports every requested revision as missing, and lists all leaves as possible ancestors.
func (c *Server) revsDiff(body []byte) *http.Response {
	var ask map[string][]string
	_ = json.Unmarshal(body, &ask)
	out := map[string]any{}
	for id, revs := range ask {
		row := map[string][]string{"missing": revs}
		if d := c.Docs[id]; d != nil {
			for _, n := range d.Leaves() {
				row["possible_ancestors"] = append(row["possible_ancestors"], n.Rev)
			}
		}
		out[id] = row
	}
	return Reply(200, out)
}

// listDesignDocs answers an _all_docs request with the database's only design document, whose
// validation function depends on Rule.
func (c *Server) listDesignDocs() *http.Response {
	source := "function(n, o) { if (!n.ok) throw({forbidden: 'no'}); }"
	if c.Rule == ByRole {
		source = c.WritersSource
	}
	if c.Rule == OnlyBob || c.Rule == NotEve {
		source = "function(n, o, u) { if (u.name !== 'bob') throw({forbidden: 'no'}); }"
	}
	return Reply(200, map[string]any{"rows": []any{map[string]any{"doc": map[string]string{"validate_doc_update": source}}}})
}

// BulkDocs extracts the documents from the body of a _bulk_docs request.
func BulkDocs(body []byte) []json.RawMessage {
	var ask struct{ Docs []json.RawMessage }
	_ = json.Unmarshal(body, &ask)
	return ask.Docs
}

// bulk handles a _bulk_docs request by writing each document in turn.
func (c *Server) bulk(user string, body []byte) *http.Response {
	var rows []map[string]json.RawMessage
	for _, doc := range BulkDocs(body) {
		var d, row map[string]json.RawMessage
		_ = json.Unmarshal(doc, &d)
		_ = json.NewDecoder(c.Put(strings.Trim(string(d["_id"]), `"`), user, false, doc).Body).Decode(&row)
		row["id"] = d["_id"]
		rows = append(rows, row)
	}
	return Reply(201, rows)
}

// Put writes one revision and returns CouchDB's response. If keepRev is set, the revision ID is
// taken from the body, as with new_edits=false.
func (c *Server) Put(id, user string, keepRev bool, raw []byte) *http.Response {
	var body map[string]json.RawMessage
	if json.Unmarshal(raw, &body) != nil {
		return Error(400, "bad_request", "invalid UTF-8 JSON")
	}
	if refusal := c.validate(user, id, body); refusal != nil {
		return refusal
	}
	n := &Node{Deleted: string(body["_deleted"]) == "true"}
	rev := strings.Trim(string(body["_rev"]), `"`)
	var history struct {
		Start uint64
		IDs   []string
	}
	if keepRev {
		_ = json.Unmarshal(body["_revisions"], &history)
	}
	if s, err := fence.ParseDocument(body["fence"]); err == nil {
		n.Stamp = &s
		n.ResolvesConflict = strings.Contains(string(body["fence"]), `"resolves"`)
	}
	for _, k := range []string{"_id", "_rev", "_revisions", "_deleted"} {
		delete(body, k)
	}
	n.Body = body
	d := c.Docs[id]
	if d == nil {
		d = &Document{Nodes: map[string]*Node{}}
	}
	before := d.Winner()
	if keepRev {
		c.merge(d, n, rev, history.Start, history.IDs)
	} else if !c.extend(d, n, rev) {
		return Error(409, "conflict", "Document update conflict.")
	}
	c.Docs[id] = d
	if c.OnStored != nil && d.Nodes[n.Rev] == n {
		c.OnStored(id, n, before, d.Winner())
	}
	return Reply(201, map[string]any{"ok": true, "id": id, "rev": n.Rev})
}

// add inserts revision n into the document's revision tree.
func (d *Document) add(n *Node) {
	d.Nodes[n.Rev] = n
	d.Order = append(d.Order, n)
}

// extend adds n as a child of rev and generates its revision ID. It returns false for a conflict,
// such as when rev isn't a leaf. An empty rev creates the document, or recreates it if it is
// deleted.
func (c *Server) extend(d *Document, n *Node, rev string) bool {
	leaves := d.Leaves()
	alive := slices.ContainsFunc(leaves, func(l *Node) bool { return !l.Deleted })
	switch {
	case rev != "":
		if !alive || !slices.ContainsFunc(leaves, func(l *Node) bool { return l.Rev == rev }) {
			return false
		}
		n.Parent = rev
	case alive, len(leaves) > 0 && n.Deleted:
		return false
	case len(leaves) > 0:
		n.Parent = d.Winner().Rev
	}
	c.seq++
	n.Rev = fmt.Sprintf("%d-%032x", RevOf(n.Parent).Gen+1, c.seq)
	d.add(n)
	return true
}

// merge adds a revision whose ID and ancestry the client supplied, as replication does. Like
// CouchDB, it ignores a revision that already exists.
func (c *Server) merge(d *Document, n *Node, rev string, start uint64, ids []string) {
	n.Rev = rev
	if d.Nodes[rev] != nil {
		return
	}
	for i := len(ids) - 1; i > 0; i-- {
		old := request.Revision{Gen: start - uint64(i), Hash: ids[i]}.String()
		if d.Nodes[old] == nil {
			d.add(&Node{Rev: old, Parent: n.Parent})
		}
		n.Parent = old
	}
	d.add(n)
}

// HasLiveDescendant reports whether n is an undeleted leaf, or leads to one without any deletion in
// between.
func (d *Document) HasLiveDescendant(n *Node) bool {
	return slices.ContainsFunc(d.Leaves(), func(l *Node) bool {
		for m := l; m != nil && !m.Deleted; m = d.Nodes[m.Parent] {
			if m == n {
				return true
			}
		}
		return false
	})
}
