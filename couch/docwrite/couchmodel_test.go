package docwrite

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

// node is one revision of a modelled document.
type node struct {
	rev, parent string
	deleted     bool
	body        map[string]json.RawMessage
	stamp       *fence.Stamp
	// marked is set for a revision whose stamp says that it only removes a loser.
	marked bool
	user   string
}

// modelDoc is a document with its revision tree, as one node of CouchDB keeps it.
type modelDoc struct {
	nodes map[string]*node
	order []*node
}

// leaves returns the revisions without a successor, in the order in which they were written.
func (d *modelDoc) leaves() []*node {
	parents := make(map[string]bool, len(d.order))
	for _, n := range d.order {
		parents[n.parent] = true
	}
	var out []*node
	for _, n := range d.order {
		if !parents[n.rev] {
			out = append(out, n)
		}
	}
	return out
}

// winner returns the leaf that a reader gets; nil where there is none.
func (d *modelDoc) winner() *node {
	var best *node
	for _, n := range d.leaves() {
		if best == nil || best.deleted && !n.deleted || best.deleted == n.deleted && revOf(best.rev).Less(revOf(n.rev)) {
			best = n
		}
	}
	return best
}

func revOf(s string) request.Revision {
	rev, _ := request.ParseRevision(s)
	return rev
}

// couchModel is a small model of one CouchDB node with one database. Its rules for revisions
// are those of CouchDB 3.3 (merge_rev_tree).
type couchModel struct {
	docs map[string]*modelDoc
	// rule is the validation function of the database.
	rule rule
	// expired is set when the login of [session] has ended.
	expired bool
	// landed is called for every revision that is added.
	landed func(id string, n *node, before, after *node)
	seq    int
}

// rule is a validation function. Each one also throws a text at the document [never].
type rule int

const (
	// onlyBob refuses every other user, also that of the sidecar.
	onlyBob rule = iota
	// notEve refuses one user.
	notEve
	// byRole is the function of the recommended installation. Eve may only read.
	byRole
	// changes refuses a revision with the content of the one before it, and so every barrier.
	changes
	anybody
	rules
)

// session is a login of bob that expires.
const session = "session"

// may reports whether the validation function lets a user write a document.
func (c *couchModel) may(user, id string) bool {
	switch {
	case id == never, user == "wrong":
		return false
	case c.rule == onlyBob:
		return user == "bob" || user == session
	}
	return user != "eve" || c.rule != notEve && c.rule != byRole
}

// validate returns the refusal of a revision, or nil.
func (c *couchModel) validate(user, id string, body map[string]json.RawMessage) *http.Response {
	var old *node
	if d := c.docs[id]; d != nil {
		old = d.nodes[strings.Trim(string(body["_rev"]), `"`)]
	}
	switch {
	case id == never:
		return modelError(500, "unknown_error", "no")
	case !c.may(user, id), c.rule == changes && old != nil && old.body["ok"] != nil && bytes.Equal(old.body["ok"], body["ok"]):
		return modelError(403, "forbidden", "no")
	}
	return nil
}

// reply is an answer of the model.
func modelReply(code int, body any) *http.Response {
	b, _ := json.Marshal(body)
	return &http.Response{StatusCode: code, Header: http.Header{"Server": {"CouchDB/model"}, "Content-Type": {"application/json"}}, Body: io.NopCloser(bytes.NewReader(b)), ContentLength: int64(len(b))}
}

func modelError(code int, word, reason string) *http.Response {
	return modelReply(code, map[string]string{"error": word, "reason": reason})
}

// serve answers a request as CouchDB does.
func (c *couchModel) serve(method string, u *url.URL, user string, body []byte) *http.Response {
	if user == "wrong" || user == session && c.expired {
		return modelError(401, "unauthorized", "Name or password is incorrect.")
	}
	id := strings.TrimPrefix(u.Path, "/db/")
	q := u.Query()
	switch {
	case id == "/_session":
		roles := []string{"fencerider-worker"}
		if user == "eve" {
			roles = []string{"fencerider-reader"}
		}
		return modelReply(200, map[string]map[string][]string{"userCtx": {"roles": roles}})
	case id == "_revs_diff":
		return c.revsDiff(body)
	case id == "_bulk_docs":
		return c.bulk(user, body)
	case id == "_all_docs":
		return c.designs()
	case method == http.MethodPut:
		return c.put(id, user, q.Get("new_edits") == "false", body)
	}
	d := c.docs[id]
	if d == nil {
		return modelError(404, "not_found", "missing")
	}
	switch {
	case q.Get("open_revs") == "all":
		var rows []any
		for _, n := range d.leaves() {
			rows = append(rows, map[string]any{"ok": d.show(id, n, true)})
		}
		return modelReply(200, rows)
	case q.Get("rev") != "":
		if n := d.nodes[q.Get("rev")]; n != nil && n.body != nil {
			return modelReply(200, d.show(id, n, false))
		}
		return modelError(404, "not_found", "missing")
	}
	w := d.winner()
	if w.deleted {
		return modelError(404, "not_found", "deleted")
	}
	res := modelReply(200, d.show(id, w, false))
	res.Header.Set("Etag", `"`+w.rev+`"`)
	return res
}

// show is a revision as CouchDB shows it.
func (d *modelDoc) show(id string, n *node, revs bool) map[string]any {
	out := map[string]any{"_id": id, "_rev": n.rev}
	for k, v := range n.body {
		out[k] = v
	}
	if n.deleted {
		out["_deleted"] = true
	}
	if revs {
		var ids []string
		for m := n; m != nil; m = d.nodes[m.parent] {
			ids = append(ids, revOf(m.rev).Hash)
		}
		out["_revisions"] = map[string]any{"start": revOf(n.rev).Gen, "ids": ids}
	}
	return out
}

// revsDiff answers questions for revisions that do not exist, and names all leaves.
func (c *couchModel) revsDiff(body []byte) *http.Response {
	var ask map[string][]string
	_ = json.Unmarshal(body, &ask)
	out := map[string]any{}
	for id, revs := range ask {
		row := map[string][]string{"missing": revs}
		if d := c.docs[id]; d != nil {
			for _, n := range d.leaves() {
				row["possible_ancestors"] = append(row["possible_ancestors"], n.rev)
			}
		}
		out[id] = row
	}
	return modelReply(200, out)
}

// designs lists the one design document of the database.
func (c *couchModel) designs() *http.Response {
	source := "function(n, o) { if (!n.ok) throw({forbidden: 'no'}); }"
	if c.rule == byRole {
		source = writersFunction
	}
	if c.rule == onlyBob || c.rule == notEve {
		source = "function(n, o, u) { if (u.name !== 'bob') throw({forbidden: 'no'}); }"
	}
	return modelReply(200, map[string]any{"rows": []any{map[string]any{"doc": map[string]string{"validate_doc_update": source}}}})
}

// bulkDocs takes a _bulk_docs apart.
func bulkDocs(body []byte) []json.RawMessage {
	var ask struct{ Docs []json.RawMessage }
	_ = json.Unmarshal(body, &ask)
	return ask.Docs
}

// bulk writes several documents.
func (c *couchModel) bulk(user string, body []byte) *http.Response {
	var rows []map[string]json.RawMessage
	for _, doc := range bulkDocs(body) {
		var d, row map[string]json.RawMessage
		_ = json.Unmarshal(doc, &d)
		_ = json.NewDecoder(c.put(strings.Trim(string(d["_id"]), `"`), user, false, doc).Body).Decode(&row)
		row["id"] = d["_id"]
		rows = append(rows, row)
	}
	return modelReply(201, rows)
}

// put writes one revision.
func (c *couchModel) put(id, user string, named bool, raw []byte) *http.Response {
	var body map[string]json.RawMessage
	if json.Unmarshal(raw, &body) != nil {
		return modelError(400, "bad_request", "invalid UTF-8 JSON")
	}
	if refusal := c.validate(user, id, body); refusal != nil {
		return refusal
	}
	n := &node{user: user, deleted: string(body["_deleted"]) == "true"}
	rev := strings.Trim(string(body["_rev"]), `"`)
	var history struct {
		Start uint64
		IDs   []string
	}
	if named {
		_ = json.Unmarshal(body["_revisions"], &history)
	}
	if s, err := fence.ParseDocument(body["fence"]); err == nil {
		n.stamp = &s
		n.marked = strings.Contains(string(body["fence"]), `"resolves"`)
	}
	for _, k := range []string{"_id", "_rev", "_revisions", "_deleted"} {
		delete(body, k)
	}
	n.body = body
	d := c.docs[id]
	if d == nil {
		d = &modelDoc{nodes: map[string]*node{}}
	}
	before := d.winner()
	if named {
		c.merge(d, n, rev, history.Start, history.IDs)
	} else if !c.extend(d, n, rev) {
		return modelError(409, "conflict", "Document update conflict.")
	}
	c.docs[id] = d
	if c.landed != nil && d.nodes[n.rev] == n {
		c.landed(id, n, before, d.winner())
	}
	return modelReply(201, map[string]any{"ok": true, "id": id, "rev": n.rev})
}

// add puts a revision into the tree.
func (d *modelDoc) add(n *node) {
	d.nodes[n.rev] = n
	d.order = append(d.order, n)
}

// extend adds a revision whose name CouchDB chooses. The write must replace a leaf. A write without
// a revision creates the document, or creates a deleted one again.
func (c *couchModel) extend(d *modelDoc, n *node, rev string) bool {
	leaves := d.leaves()
	alive := slices.ContainsFunc(leaves, func(l *node) bool { return !l.deleted })
	switch {
	case rev != "":
		if !alive || !slices.ContainsFunc(leaves, func(l *node) bool { return l.rev == rev }) {
			return false
		}
		n.parent = rev
	case alive, len(leaves) > 0 && n.deleted:
		return false
	case len(leaves) > 0:
		n.parent = d.winner().rev
	}
	c.seq++
	n.rev = fmt.Sprintf("%d-%032x", revOf(n.parent).Gen+1, c.seq)
	d.add(n)
	return true
}

// merge adds a revision that brings its own name along. CouchDB ignores a revision that it already
// has.
func (c *couchModel) merge(d *modelDoc, n *node, rev string, start uint64, ids []string) {
	n.rev = rev
	if d.nodes[rev] != nil {
		return
	}
	for i := len(ids) - 1; i > 0; i-- {
		old := request.Revision{Gen: start - uint64(i), Hash: ids[i]}.String()
		if d.nodes[old] == nil {
			d.add(&node{rev: old, parent: n.parent})
		}
		n.parent = old
	}
	d.add(n)
}
