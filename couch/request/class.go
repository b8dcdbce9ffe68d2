package request

import (
	"net/http"
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/policy"
)

// Kind classifies a request by what it can change in CouchDB.
type Kind uint8

// The kinds of request. The zero value is Unknown, so an unclassified request is refused by
// default.
const (
	// Unknown is a request that matches no known CouchDB endpoint. It is refused unless its
	// database is unfenced.
	Unknown Kind = iota
	// Read is a request that can't write, regardless of its body.
	Read
	// Put through DeleteAttachment are the document writes that the sidecar can fence.
	Put
	Delete
	Create
	Bulk
	Copy
	PutAttachment
	DeleteAttachment
	// Unfenceable is a request that writes a document in a way that the sidecar can't fence.
	Unfenceable
	// Endpoint is a request that changes something other than documents. It is allowed only if the
	// policy enables its endpoint.
	Endpoint
)

// Class is the result of [Classify]: the kind of request, and the database and document that it
// addresses.
type Class struct {
	Kind Kind
	// Database is the database in the request path. It is empty for server-level requests.
	Database string
	// ID is the document ID in the request path. For a Copy, it is the source document.
	ID string
	// Attachment is the attachment name in the request path, if there is one.
	Attachment string
	// Endpoint is the endpoint that the policy must enable to allow the request. It is set only if
	// Kind is Endpoint.
	Endpoint policy.Endpoint
	// IllegalID is set if a write's path has an illegal document ID, one that starts with an
	// underscore. Kind is Unknown in that case, because a future CouchDB version may add an
	// endpoint with that name.
	IllegalID string
	// Description describes an Unfenceable write, such as "a form upload", for the error that is
	// sent to the worker.
	Description string
}

// overrideMethods lists the methods that CouchDB accepts in the X-HTTP-Method-Override header.
var overrideMethods = []string{"GET", "HEAD", "POST", "PUT", "DELETE", "TRACE", "CONNECT", "COPY"}

// EffectiveMethod returns the method that CouchDB will act on, taking X-HTTP-Method-Override into
// account. CouchDB honors that header only on a POST, and ignores anything after a semicolon in its
// value.
func EffectiveMethod(r *http.Request) string {
	values := r.Header.Values("X-HTTP-Method-Override")
	if r.Method != http.MethodPost || len(values) == 0 {
		return r.Method
	}
	v, _, _ := strings.Cut(strings.Join(values, ", "), ";")
	if v = strings.TrimSpace(v); slices.Contains(overrideMethods, v) {
		return v
	}
	return r.Method
}

// isReadMethod reports whether method is GET or HEAD, the methods that are read-only on every
// readable endpoint.
func isReadMethod(method string) bool {
	return method == http.MethodGet || method == http.MethodHead
}

// readIf returns c with its kind set to Read if ok is true, and unchanged otherwise.
func readIf(c Class, ok bool) Class {
	if ok {
		c.Kind = Read
	}
	return c
}

// needsEndpoint classifies a request as allowed only if the policy enables endpoint e.
func needsEndpoint(c Class, e policy.Endpoint) Class {
	c.Kind, c.Endpoint = Endpoint, e
	return c
}

// unfenceable returns the class of a document write that cannot be fenced.
func unfenceable(c Class, description string) Class {
	c.Kind, c.Description = Unfenceable, description
	return c
}

// systemDatabases lists the databases whose names start with an underscore. Any other top-level
// name with a leading underscore is a server endpoint.
var systemDatabases = []string{"_users", "_replicator", "_global_changes"}

// Classify determines what a request can do by matching its method and path against CouchDB's known
// endpoints.
func Classify(method string, t Target) Class {
	s := t.Segments
	switch {
	case len(s) == 0:
		return readIf(Class{}, isReadMethod(method) || method == http.MethodOptions)
	case s[0][0] == '_' && !slices.Contains(systemDatabases, s[0]), s[0] == "favicon.ico":
		return classifyServer(method, s)
	}
	c := Class{Database: s[0]}
	if s[0] == "_replicator" || strings.HasSuffix(s[0], "/_replicator") {
		// Writing a document to a _replicator database starts a replication, which writes to other
		// databases.
		if !isReadMethod(method) && !(method == http.MethodPost && len(s) == 2 && slices.Contains(postReads, s[1])) {
			return needsEndpoint(c, policy.EndpointReplicate)
		}
	}
	if len(s) == 1 {
		switch {
		case isReadMethod(method), method == http.MethodOptions:
			c.Kind = Read
		case method == http.MethodPost:
			c.Kind = Create
		case method == http.MethodPut:
			return needsEndpoint(c, policy.EndpointCreateDatabase)
		case method == http.MethodDelete:
			return needsEndpoint(c, policy.EndpointDeleteDatabase)
		}
		return c
	}
	return classifyDatabase(method, c, s[1:])
}

// classifyServer classifies server-level requests, which don't address a database.
func classifyServer(method string, s []string) Class {
	var c Class
	switch s[0] {
	case "favicon.ico", "_utils", "_up", "_uuids", "_all_dbs", "_active_tasks", "_membership", "_db_updates", "_scheduler",
		"_dbs_info", "_search_analyze", "_nouveau_analyze", "_session":
		// These endpoints are safe with any method, because CouchDB answers 405 to every method
		// that isn't a read.
		return readIf(c, true)
	case "_reshard":
		if isReadMethod(method) {
			return readIf(c, true)
		}
		return needsEndpoint(c, policy.EndpointNode)
	case "_replicate":
		return needsEndpoint(c, policy.EndpointReplicate)
	case "_cluster_setup":
		if isReadMethod(method) {
			return readIf(c, true)
		}
		return needsEndpoint(c, policy.EndpointNode)
	case "_reload_query_servers":
		return needsEndpoint(c, policy.EndpointNode)
	case "_node":
		if isReadMethod(method) && (len(s) == 2 || len(s) >= 3 && slices.Contains(nodeReads, s[2])) {
			return readIf(c, true)
		}
		// The _node endpoint gives access to every part of the server, including the shards.
		return needsEndpoint(c, policy.EndpointNode)
	}
	// CouchDB treats any other segment as the name of a database, and no database can have such a
	// name.
	return readIf(c, isReadMethod(method))
}

// nodeReads lists the endpoints under /_node/{name} for which a GET is read-only.
var nodeReads = []string{"_stats", "_system", "_prometheus", "_versions", "_smoosh", "_config"}

// postReads lists the database endpoints for which a POST is read-only.
var postReads = []string{
	"_all_docs", "_design_docs", "_local_docs", "_bulk_get", "_revs_diff", "_missing_revs", "_find", "_explain", "_changes", "_ensure_full_commit",
}

// classifyDatabase classifies requests within a database. s holds the path segments after the
// database name.
func classifyDatabase(method string, c Class, s []string) Class {
	// "_design%2Fname" is the same document as "_design/name".
	for _, kind := range []string{"_design/", "_local/"} {
		if rest, ok := strings.CutPrefix(s[0], kind); ok && rest != "" {
			s = append([]string{kind[:len(kind)-1], rest}, s[1:]...)
		}
	}
	if s[0][0] != '_' {
		return classifyDocument(method, c, s[0], s[1:])
	}
	if (s[0] == "_design" || s[0] == "_local") && len(s) == 1 {
		return classifyIllegalID(method, c, s)
	}
	get, post := isReadMethod(method), method == http.MethodPost
	switch s[0] {
	case "_bulk_docs":
		if post && len(s) == 1 {
			c.Kind = Bulk
		}
		return c
	case "_all_docs", "_design_docs", "_local_docs":
		queries := post && len(s) == 2 && s[1] == "queries"
		return readIf(c, queries || (get || post) && len(s) == 1)
	case "_bulk_get", "_revs_diff", "_missing_revs", "_find", "_explain", "_ensure_full_commit":
		return readIf(c, post && len(s) == 1)
	case "_changes":
		return readIf(c, (get || post || method == http.MethodOptions) && len(s) == 1)
	case "_shards", "_purged_infos", "_auto_purge":
		return readIf(c, get)
	case "_index":
		if get {
			return readIf(c, true)
		}
		return needsEndpoint(c, policy.EndpointIndex)
	case "_sync_shards":
		return needsEndpoint(c, policy.EndpointSyncShards)
	case "_compact":
		return needsEndpoint(c, policy.EndpointCompact)
	case "_view_cleanup", "_search_cleanup", "_nouveau_cleanup":
		return needsEndpoint(c, policy.EndpointCleanup)
	case "_security":
		if get {
			return readIf(c, true)
		}
		return needsEndpoint(c, policy.EndpointSecurity)
	case "_revs_limit":
		if get {
			return readIf(c, true)
		}
		return needsEndpoint(c, policy.EndpointRevsLimit)
	case "_purged_infos_limit":
		if get {
			return readIf(c, true)
		}
		return needsEndpoint(c, policy.EndpointPurgedLimit)
	case "_purge":
		return needsEndpoint(c, policy.EndpointPurge)
	case "_partition":
		return classifyPartition(method, c, s[1:])
	case "_design":
		return classifyDesign(method, c, s[1:])
	case "_local":
		if get {
			return readIf(c, true)
		}
		return needsEndpoint(c, policy.EndpointLocal)
	}
	return classifyIllegalID(method, c, s)
}

// classifyIllegalID classifies a request whose first segment after the database starts with an
// underscore but isn't a known endpoint.
func classifyIllegalID(method string, c Class, s []string) Class {
	if method == http.MethodPut || method == http.MethodDelete || method == "COPY" && len(s) == 1 {
		c.IllegalID = s[0]
	}
	return readIf(c, isReadMethod(method))
}

// classifyPartition classifies requests under /{db}/_partition. The first segment of s is the
// partition name.
func classifyPartition(method string, c Class, s []string) Class {
	get, post := isReadMethod(method), method == http.MethodPost
	if len(s) >= 2 {
		if rest, ok := strings.CutPrefix(s[1], "_design/"); ok {
			s = append([]string{s[0], "_design", rest}, s[2:]...)
		}
	}
	switch {
	case len(s) < 2:
		return readIf(c, get)
	case s[1] == "_all_docs", s[1] == "_find", s[1] == "_explain":
		return readIf(c, (get || post) && len(s) == 2)
	case s[1] == "_index":
		if get {
			return readIf(c, true)
		}
		return needsEndpoint(c, policy.EndpointIndex)
	case s[1] == "_design":
		// Under a partition, a request can only call a design document's functions. It can't access
		// the design document itself or its attachments.
		if d := classifyDesign(method, c, s[2:]); d.Kind == Read || d.Kind == Endpoint {
			return d
		}
		return c
	}
	return readIf(c, get)
}

// classifyDesign classifies requests under /{db}/_design. The first segment of s is the design
// document's name.
func classifyDesign(method string, c Class, s []string) Class {
	get, post := isReadMethod(method), method == http.MethodPost
	if len(s) == 0 {
		return readIf(c, get)
	}
	if len(s) == 1 {
		return classifyDocument(method, c, "_design/"+s[0], nil)
	}
	switch s[1] {
	case "_view", "_search", "_nouveau":
		return readIf(c, get || post)
	case "_search_info", "_search_disk_size", "_nouveau_info", "_info":
		return readIf(c, get)
	case "_show", "_list":
		return readIf(c, get || post || method == http.MethodOptions)
	case "_update":
		// Treat every method as a possible write. An update function can't normally write on GET or
		// HEAD, but only the query server for its language enforces that.
		return needsEndpoint(c, policy.EndpointUpdate)
	case "_rewrite":
		// A rewrite can turn a GET into any other request.
		return needsEndpoint(c, policy.EndpointRewrite)
	}
	return classifyDocument(method, c, "_design/"+s[0], s[1:])
}

// classifyDocument classifies requests to the document id. If rest isn't empty, it is the path of
// an attachment of that document.
func classifyDocument(method string, c Class, id string, rest []string) Class {
	c.ID, c.Attachment = id, strings.Join(rest, "/")
	if isReadMethod(method) || method == http.MethodOptions {
		return readIf(c, true)
	}
	if len(rest) > 0 {
		switch method {
		case http.MethodPut:
			c.Kind = PutAttachment
		case http.MethodDelete:
			c.Kind = DeleteAttachment
		}
		return c
	}
	switch method {
	case http.MethodPut:
		c.Kind = Put
	case http.MethodDelete:
		c.Kind = Delete
	case "COPY":
		c.Kind = Copy
	case http.MethodPost:
		return unfenceable(c, "a form upload")
	}
	return c
}
