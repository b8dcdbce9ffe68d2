package request

import (
	"net/http"
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/policy"
)

// Kind classifies a request by its possible effect.
type Kind uint8

// The kinds. The zero kind is refused.
const (
	// Unknown: the request is not in the table of endpoints. It is refused unless its database is unfenced.
	Unknown Kind = iota
	// Read: the request cannot write, whatever its body is.
	Read
	// The document writes that the sidecar can fence.
	Put
	Delete
	Create
	Bulk
	Copy
	PutAttachment
	DeleteAttachment
	// Unfenceable: the request writes a document in a way that cannot be fenced.
	Unfenceable
	// Endpoint: the request changes something other than documents, so the policy must open its endpoint.
	Endpoint
)

// Class is the result of looking a request up in the table of endpoints.
type Class struct {
	Kind Kind
	// Database is empty for requests to the server as a whole.
	Database string
	// ID is the document that the request names. For a Copy, ID is the source.
	ID string
	// Attachment is the name of the attachment that the request names.
	Attachment string
	// Endpoint is the endpoint that the policy must open for a request of the kind Endpoint.
	Endpoint policy.Endpoint
	// IllegalID is set for a write whose path has an illegal id in the place of a document's id. The kind is Unknown
	// then, since a later version of CouchDB may have an endpoint of that name.
	IllegalID string
	// Description names an unfenceable write in the worker's error.
	Description string
}

// overrideMethods are the methods that CouchDB takes from X-HTTP-Method-Override.
var overrideMethods = []string{"GET", "HEAD", "POST", "PUT", "DELETE", "TRACE", "CONNECT", "COPY"}

// EffectiveMethod returns the method that CouchDB acts on. CouchDB takes another method from a
// header only for a POST, and ignores the part behind a semicolon.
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

// isReadMethod reports whether a method only reads, at every endpoint that can be read.
func isReadMethod(method string) bool {
	return method == http.MethodGet || method == http.MethodHead
}

// readIf sets the kind Read if ok is set.
func readIf(c Class, ok bool) Class {
	if ok {
		c.Kind = Read
	}
	return c
}

// needsEndpoint returns the class of a request whose endpoint the policy must open.
func needsEndpoint(c Class, e policy.Endpoint) Class {
	c.Kind, c.Endpoint = Endpoint, e
	return c
}

// unfenceable returns the class of a document write that cannot be fenced.
func unfenceable(c Class, description string) Class {
	c.Kind, c.Description = Unfenceable, description
	return c
}

// systemDatabases are databases whose name begins with an underscore. Other names with an
// underscore are endpoints of the server.
var systemDatabases = []string{"_users", "_replicator", "_global_changes"}

// Classify is the table of CouchDB's endpoints.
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
		// A document in this database makes CouchDB write to other databases.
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

// classifyServer classifies requests to the server as a whole.
func classifyServer(method string, s []string) Class {
	var c Class
	switch s[0] {
	case "favicon.ico", "_utils", "_up", "_uuids", "_all_dbs", "_active_tasks", "_membership", "_db_updates", "_scheduler",
		"_dbs_info", "_search_analyze", "_nouveau_analyze", "_session":
		// For these endpoints, CouchDB responds with 405 to every method that does not read.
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
		// This endpoint gives access to every part of the server, including the shards.
		return needsEndpoint(c, policy.EndpointNode)
	}
	// CouchDB takes the segment for the name of a database, which cannot exist.
	return readIf(c, isReadMethod(method))
}

// nodeReads are the parts of /_node/{name} that only read on GET.
var nodeReads = []string{"_stats", "_system", "_prometheus", "_versions", "_smoosh", "_config"}

// postReads are the endpoints of a database whose POST only reads.
var postReads = []string{
	"_all_docs", "_design_docs", "_local_docs", "_bulk_get", "_revs_diff", "_missing_revs", "_find", "_explain", "_changes", "_ensure_full_commit",
}

// classifyDatabase classifies requests to a database. s has the segments after the database's name.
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

// classifyIllegalID classifies requests whose segments s begin with an underscore and name no endpoint.
func classifyIllegalID(method string, c Class, s []string) Class {
	if method == http.MethodPut || method == http.MethodDelete || method == "COPY" && len(s) == 1 {
		c.IllegalID = s[0]
	}
	return readIf(c, isReadMethod(method))
}

// classifyPartition classifies requests to a partition. s begins with its name.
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
		// In a partition only functions of a design document can be called. The document itself and
		// its attachments cannot be reached there.
		if d := classifyDesign(method, c, s[2:]); d.Kind == Read || d.Kind == Endpoint {
			return d
		}
		return c
	}
	return readIf(c, get)
}

// classifyDesign classifies requests to a design document. s begins with its name.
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
		// An update function can write on every method but GET and HEAD. For those two, only the query server of its language
		// prevents a write.
		return needsEndpoint(c, policy.EndpointUpdate)
	case "_rewrite":
		// A rewrite can turn a GET into any other request.
		return needsEndpoint(c, policy.EndpointRewrite)
	}
	return classifyDocument(method, c, "_design/"+s[0], s[1:])
}

// classifyDocument classifies requests to a document. With more segments in rest, the request is
// for an attachment.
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
