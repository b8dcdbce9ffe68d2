package request

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// dispatchResult is what CouchDB does with a request: whether the request can change anything, and which
// document it writes. It follows the dispatch of CouchDB 3.5.2, clause by clause, and does not use
// the table that it is compared with.
type dispatchResult struct {
	writes bool
	// id and attachment are set where one document is written.
	id, attachment string
}

// couchDispatch is CouchDB's routing. In doubt it says that a request writes.
func couchDispatch(method string, parts []string) dispatchResult {
	if method == http.MethodHead {
		method = http.MethodGet
	}
	none := dispatchResult{}
	if len(parts) == 0 {
		return none
	}
	switch parts[0] {
	case "favicon.ico", "_utils", "_all_dbs", "_dbs_info", "_active_tasks", "_scheduler", "_uuids", "_session", "_up",
		"_membership", "_db_updates", "_search_analyze", "_nouveau_analyze":
		return none
	case "_replicate", "_cluster_setup", "_reload_query_servers":
		return dispatchResult{writes: method == http.MethodPost}
	case "_reshard":
		return dispatchResult{writes: method != http.MethodGet}
	case "_node":
		// The node sends every request that it does not know to the old server behind it, whatever
		// the method is.
		known := []string{"_stats", "_system", "_prometheus", "_versions", "_smoosh", "_config"}
		return dispatchResult{writes: len(parts) > 2 && (method != http.MethodGet || !slices.Contains(known, parts[2]))}
	}
	if parts[0][0] == '_' && parts[0] != "_users" && parts[0] != "_replicator" && parts[0] != "_global_changes" {
		return none
	}
	return dispatchDatabase(method, parts)
}

// dispatchDatabase is the part of the routing that begins with a database.
func dispatchDatabase(method string, parts []string) dispatchResult {
	some, none := dispatchResult{writes: true}, dispatchResult{}
	get, post := method == http.MethodGet, method == http.MethodPost
	if len(parts) == 1 {
		return dispatchResult{writes: method == http.MethodPut || method == http.MethodDelete || post}
	}
	switch parts[1] {
	case "_view_cleanup", "_compact", "_search_cleanup", "_nouveau_cleanup", "_sync_shards":
		return dispatchResult{writes: post}
	case "_temp_view", "_changes", "_shards", "_explain", "_find":
		return none
	case "_index":
		return dispatchResult{writes: post || method == http.MethodDelete}
	case "_partition":
		if len(parts) < 4 {
			return none
		}
		inner := append([]string{parts[0]}, parts[3:]...)
		switch {
		case parts[3] == "_all_docs", parts[3] == "_find", parts[3] == "_explain", parts[3] == "_index":
			return dispatchDatabase(method, inner)
		case parts[3] == "_design" && len(parts) > 5 && strings.HasPrefix(parts[5], "_"):
			return dispatchDatabase(method, inner)
		}
		return none
	case "_design":
		if len(parts) >= 4 && strings.HasPrefix(parts[3], "_") {
			switch parts[3] {
			case "_view", "_show", "_list", "_info", "_search", "_search_info", "_search_disk_size", "_nouveau", "_nouveau_info":
				return none
			case "_update", "_rewrite":
				return some
			}
		}
	}
	// Requests without a handler go through the clauses of db_req.
	if len(parts) == 2 {
		switch parts[1] {
		case "_bulk_docs", "_purge":
			return dispatchResult{writes: post}
		case "_security", "_revs_limit", "_purged_infos_limit":
			return dispatchResult{writes: method == http.MethodPut}
		case "_ensure_full_commit", "_bulk_get", "_missing_revs", "_revs_diff", "_all_docs", "_design_docs", "_local_docs":
			if post {
				return none
			}
		case "_purged_infos":
			return none
		}
	}
	if len(parts) == 3 && parts[2] == "queries" && (parts[1] == "_all_docs" || parts[1] == "_design_docs" || parts[1] == "_local_docs") && post {
		return none
	}
	if get {
		return none
	}
	id, rest := parts[1], parts[2:]
	if (id == "_design" || id == "_local") && len(parts) >= 3 {
		id, rest = id+"/"+parts[2], parts[3:]
	}
	if len(rest) > 0 {
		return dispatchResult{method == http.MethodPut || method == http.MethodDelete, id, strings.Join(rest, "/")}
	}
	return dispatchResult{method == http.MethodPut || method == http.MethodDelete || method == "COPY" || post, id, ""}
}

// checkAgainstDispatch compares the table with CouchDB's routing.
func checkAgainstDispatch(t *testing.T, method string, segments []string) {
	t.Helper()
	j := Classify(method, Target{Segments: segments})
	real := couchDispatch(method, segments)
	switch j.Kind {
	case Read:
		if real.writes {
			t.Fatalf("%s %q is classed as a read and can write", method, segments)
		}
	case Put, Delete, Copy, PutAttachment, DeleteAttachment:
		if j.ID != real.id || j.Attachment != real.attachment {
			t.Fatalf("%s %q: classed as a write of %q %q, CouchDB writes %q %q", method, segments, j.ID, j.Attachment, real.id, real.attachment)
		}
	case Create:
		if len(segments) != 1 || method != http.MethodPost {
			t.Fatalf("%s %q is classed as a creation", method, segments)
		}
	case Bulk:
		if len(segments) != 2 || segments[1] != "_bulk_docs" || method != http.MethodPost {
			t.Fatalf("%s %q is classed as _bulk_docs", method, segments)
		}
	case Unknown, Unfenceable, Endpoint:
	}
}

// methods are the methods of HTTP, of CouchDB, and some that nobody knows.
var methods = []string{"GET", "HEAD", "POST", "PUT", "DELETE", "COPY", "OPTIONS", "PATCH", "TRACE", "CONNECT", "MOVE", "put", "FOO"}

// words are every segment that CouchDB's routing has a clause for, and some names.
var words = []string{
	"db", "doc", "d", "x y", "_", "_x", "%2F", "db/x", "_users", "_replicator", "x/_replicator", "_global_changes", "favicon.ico", "_utils", "_all_dbs",
	"_dbs_info", "_active_tasks", "_scheduler", "_uuids", "_session", "_up", "_membership", "_db_updates", "_search_analyze", "_nouveau_analyze",
	"_replicate", "_cluster_setup", "_reload_query_servers", "_reshard", "_node", "_local", "_local/x", "_design", "_design/d", "_design/d/_update",
	"_stats", "_config", "_restart", "_bulk_docs", "_bulk_get", "_revs_diff", "_missing_revs", "_all_docs", "_design_docs", "_local_docs", "queries",
	"_find", "_explain", "_index", "_bulk_delete", "_changes", "_shards", "_sync_shards", "_compact", "_view_cleanup", "_search_cleanup", "_nouveau_cleanup",
	"_security", "_revs_limit", "_purge", "_purged_infos", "_purged_infos_limit", "_ensure_full_commit", "_temp_view", "_partition", "_auto_purge",
	"_view", "_show", "_list", "_update", "_rewrite", "_info", "_search", "_search_info", "_search_disk_size", "_nouveau", "_nouveau_info", "_attachment",
}

func TestNothingThatCanWriteIsClassedAsARead(t *testing.T) {
	for _, m := range methods {
		checkAgainstDispatch(t, m, nil)
		for _, a := range words {
			checkAgainstDispatch(t, m, []string{a})
			for _, b := range words {
				checkAgainstDispatch(t, m, []string{a, b})
				for _, c := range words {
					checkAgainstDispatch(t, m, []string{a, b, c})
				}
			}
		}
		// Below a design document, a partition and a node, the routing has further segments.
		for _, head := range [][]string{{"db", "_design", "d"}, {"db", "_design/d"}, {"db", "_partition", "p"}, {"db", "_partition", "p", "_design", "d"}, {"db", "_partition", "p", "_design/d"}, {"_node", "n"}, {"_replicator", "_design", "d"}} {
			for _, a := range words {
				for _, b := range words {
					checkAgainstDispatch(t, m, append(slices.Clone(head), a, b))
					checkAgainstDispatch(t, m, append(slices.Clone(head), a, b, "x"))
				}
			}
		}
	}
}

func FuzzTableAgainstDispatch(f *testing.F) {
	for _, raw := range []string{"/db/doc", "/db/%5fdesign/d/%5Fupdate/f", "//db///_bulk_docs/", "/db/_design%2fd/_rewrite/..", "/_node/n/db%2Fx/doc", "/a+b/c+d?x=1;new%5Fedits=false", "http://h/db/_partition/p/_design/d/_update/x"} {
		for _, m := range []string{"GET", "POST", "PUT", "FOO"} {
			f.Add(m, raw)
		}
	}
	f.Fuzz(func(t *testing.T, method, raw string) {
		tg, err := ParseTarget(raw)
		if err != nil {
			return
		}
		checkAgainstDispatch(t, method, tg.Segments)
		// The target is parsed in the way of mochiweb, with other code.
		rest := raw
		if !strings.HasPrefix(rest, "/") {
			_, rest, _ = strings.Cut(rest, "://")
			if i := strings.IndexByte(rest, '/'); i >= 0 {
				rest = rest[i:]
			} else {
				rest = "/"
			}
		}
		path, _, _ := strings.Cut(rest, "#")
		path, _, _ = strings.Cut(path, "?")
		var want []string
		for _, s := range strings.Split(path, "/") {
			if s == "" {
				continue
			}
			d, err := url.PathUnescape(strings.ReplaceAll(s, "+", " "))
			require.NoError(t, err, "%q was accepted", raw)
			want = append(want, d)
		}
		if !slices.Equal(tg.Segments, want) {
			t.Fatalf("%q is read as %q, want %q", raw, tg.Segments, want)
		}
		// The target that is sent must parse like the one that was classified.
		again, err := ParseTarget(tg.Path() + "?" + tg.RawQuery())
		if err != nil || !slices.Equal(again.Segments, tg.Segments) || !slices.Equal(again.Query, tg.Query) {
			t.Fatalf("%q is sent as %q", raw, tg.Path()+"?"+tg.RawQuery())
		}
	})
}

// readsAlways is for endpoints whose other methods CouchDB refuses with 405.
var readsAlways = func() map[string]string {
	all := make(map[string]string)
	for _, m := range methods {
		all[m] = "read"
	}
	return all
}()

// endpointTable has every endpoint of CouchDB 3.5.2, with the class of each method. A method that a
// row does not name must be refused, or need an endpoint that the policy opens.
var endpointTable = []struct {
	path string
	want map[string]string
}{
	{"/", map[string]string{"GET": "read", "HEAD": "read", "OPTIONS": "read"}},
	{"/favicon.ico", readsAlways},
	{"/_utils/x", readsAlways},
	{"/_up", readsAlways},
	{"/_uuids", readsAlways},
	{"/_all_dbs", readsAlways},
	{"/_dbs_info", readsAlways},
	{"/_active_tasks", readsAlways},
	{"/_membership", readsAlways},
	{"/_db_updates", readsAlways},
	{"/_scheduler/jobs/a/b", readsAlways},
	{"/_scheduler/docs", readsAlways},
	{"/_search_analyze", readsAlways},
	{"/_nouveau_analyze", readsAlways},
	{"/_session", readsAlways},
	{"/_replicate", nil},
	{"/_cluster_setup", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/_reload_query_servers", nil},
	{"/_reshard/jobs/1/state", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/_node/_local", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/_node/_local/_stats/couchdb", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/_node/_local/_system", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/_node/_local/_prometheus", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/_node/_local/_versions", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/_node/_local/_smoosh/status", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/_node/_local/_config/s/k", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/_node/_local/_config/_reload", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/_node/_local/_restart", nil},
	{"/_node/_local/_dbs/x", nil},
	{"/_node/_local/shards%2F00000000-ffffffff%2Fdb.1/doc", nil},
	{"/_other", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db", map[string]string{"GET": "read", "HEAD": "read", "OPTIONS": "read", "POST": "create"}},
	{"/db/_bulk_docs", map[string]string{"POST": "bulk"}},
	{"/db/_bulk_get", map[string]string{"POST": "read"}},
	{"/db/_revs_diff", map[string]string{"POST": "read"}},
	{"/db/_missing_revs", map[string]string{"POST": "read"}},
	{"/db/_all_docs", map[string]string{"GET": "read", "HEAD": "read", "POST": "read"}},
	{"/db/_design_docs", map[string]string{"GET": "read", "HEAD": "read", "POST": "read"}},
	{"/db/_local_docs", map[string]string{"GET": "read", "HEAD": "read", "POST": "read"}},
	{"/db/_all_docs/queries", map[string]string{"POST": "read"}},
	{"/db/_find", map[string]string{"POST": "read"}},
	{"/db/_explain", map[string]string{"POST": "read"}},
	{"/db/_index", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_index/_bulk_delete", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_index/_design/d/json/n", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_changes", map[string]string{"GET": "read", "HEAD": "read", "POST": "read", "OPTIONS": "read"}},
	{"/db/_shards/doc", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_sync_shards", nil},
	{"/db/_compact/d", nil},
	{"/db/_view_cleanup", nil},
	{"/db/_search_cleanup", nil},
	{"/db/_nouveau_cleanup", nil},
	{"/db/_security", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_revs_limit", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_purge", nil},
	{"/db/_purged_infos", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_purged_infos_limit", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_ensure_full_commit", map[string]string{"POST": "read"}},
	{"/db/_temp_view", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_partition/p", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_partition/p/_all_docs", map[string]string{"GET": "read", "HEAD": "read", "POST": "read"}},
	{"/db/_partition/p/_find", map[string]string{"GET": "read", "HEAD": "read", "POST": "read"}},
	{"/db/_partition/p/_explain", map[string]string{"GET": "read", "HEAD": "read", "POST": "read"}},
	{"/db/_partition/p/_index", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_partition/p/_design/d/_view/v", map[string]string{"GET": "read", "HEAD": "read", "POST": "read"}},
	{"/db/_partition/p/_design/d/_update/f", nil},
	{"/db/_partition/p/_design/d/_rewrite/x", nil},
	{"/db/_design/d", map[string]string{"GET": "read", "HEAD": "read", "OPTIONS": "read", "PUT": "put", "DELETE": "delete", "COPY": "copy"}},
	{"/db/_design%2Fd", map[string]string{"GET": "read", "HEAD": "read", "OPTIONS": "read", "PUT": "put", "DELETE": "delete", "COPY": "copy"}},
	{"/db/_design/d/att", map[string]string{"GET": "read", "HEAD": "read", "OPTIONS": "read", "PUT": "put attachment", "DELETE": "delete attachment"}},
	{"/db/_design/d/_view/v/queries", map[string]string{"GET": "read", "HEAD": "read", "POST": "read"}},
	{"/db/_design/d/_search/i", map[string]string{"GET": "read", "HEAD": "read", "POST": "read"}},
	{"/db/_design/d/_search_info/i", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_design/d/_nouveau/i", map[string]string{"GET": "read", "HEAD": "read", "POST": "read"}},
	{"/db/_design/d/_info", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_design/d/_show/s/doc", map[string]string{"GET": "read", "HEAD": "read", "POST": "read", "OPTIONS": "read"}},
	{"/db/_design/d/_list/l/e/v", map[string]string{"GET": "read", "HEAD": "read", "POST": "read", "OPTIONS": "read"}},
	{"/db/_design/d/_update/f/doc", nil},
	{"/db/_design/d/_rewrite/a/b", nil},
	{"/db/_local/x", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_local%2Fx", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/_local%2Fx/att", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/db/doc", map[string]string{"GET": "read", "HEAD": "read", "OPTIONS": "read", "PUT": "put", "DELETE": "delete", "COPY": "copy"}},
	{"/db/doc/a/b", map[string]string{"GET": "read", "HEAD": "read", "OPTIONS": "read", "PUT": "put attachment", "DELETE": "delete attachment"}},
	{"/db/_anything", map[string]string{"GET": "read", "HEAD": "read"}},
	{"/_replicator/x", map[string]string{"GET": "read", "HEAD": "read", "OPTIONS": ""}},
	{"/x%2F_replicator/_bulk_docs", nil},
	{"/_replicator/_find", map[string]string{"POST": "read"}},
}

// classNames are the words of endpointTable.
var classNames = map[Kind]string{
	Read: "read", Put: "put", Delete: "delete", Create: "create", Bulk: "bulk", Copy: "copy",
	PutAttachment: "put attachment", DeleteAttachment: "delete attachment",
	Unknown: "", Unfenceable: "", Endpoint: "",
}

func TestEveryEndpointWithEveryMethod(t *testing.T) {
	for _, row := range endpointTable {
		tg, err := ParseTarget(row.path)
		require.NoError(t, err)
		for _, m := range methods {
			j := Classify(m, tg)
			if got := classNames[j.Kind]; got != row.want[m] {
				t.Errorf("%s %s comes to %q, want %q", m, row.path, got, row.want[m])
			}
			// The same class results from an overridden method, where CouchDB knows the method.
			r, err := http.NewRequest(http.MethodPost, "http://x/", nil)
			require.NoError(t, err)
			r.Header.Set("X-HTTP-Method-Override", m)
			want := m
			if !slices.Contains(overrideMethods, m) {
				want = http.MethodPost
			}
			if got := Classify(EffectiveMethod(r), tg); got.Kind != Classify(want, tg).Kind {
				t.Errorf("POST %s overridden by %s comes to %q", row.path, m, classNames[got.Kind])
			}
		}
	}
}
