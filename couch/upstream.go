package couch

import (
	"maps"
	"net/http"
	"slices"
	"strings"
)

// credentialHeaders lists the headers that CouchDB uses for authentication in its default
// configuration.
var credentialHeaders = []string{"Authorization", "Cookie", "X-Auth-Couchdb-Username", "X-Auth-Couchdb-Roles", "X-Auth-Couchdb-Token"}

// droppedHeaders lists the headers that are never forwarded to CouchDB. Some would make CouchDB use
// a different method or path from the one that the sidecar classified. The others are addressed to
// the sidecar or are hop-by-hop headers.
var droppedHeaders = []string{
	"X-Http-Method-Override", "X-Forwarded-Host", "X-Couchdb-Requested-Path", "X-Couchdb-Vhost-Path",
	"Fencerider-Lease", "Fencerider-Code", "Idempotency-Key", "X-Idempotency-Key",
	"Connection", "Proxy-Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Authorization", "Te", "Trailer", "Transfer-Encoding", "Upgrade",
}

// forwardHeaders returns a copy of in without the headers that must not be forwarded to CouchDB.
func forwardHeaders(in http.Header) http.Header {
	out := make(http.Header, len(in)+1)
	for name, values := range in {
		if !slices.Contains(droppedHeaders, name) && !strings.HasPrefix(name, "X-Fence-") && !strings.HasPrefix(name, "X-Fencerider-") {
			// The value slices are shared with the original header. Clip them, so that an append
			// makes a copy instead of modifying the original.
			out[name] = slices.Clip(values)
		}
	}
	for _, v := range in.Values("Connection") {
		for name := range strings.SplitSeq(v, ",") {
			out.Del(strings.TrimSpace(name))
		}
	}
	if _, ok := out["User-Agent"]; !ok {
		// A nil entry stops net/http from adding its default User-Agent.
		out["User-Agent"] = nil
	}
	return out
}

// nonAuthHeaderPrefixes lists the name prefixes of headers that describe a request and can't
// identify its sender.
var nonAuthHeaderPrefixes = []string{
	"Accept", "Content-", "If-", "Range", "Expect", "Destination", "Cache-Control", "Pragma", "Prefer", "Origin", "Referer", "User-Agent", "Sec-",
	"X-Couch-Full-Commit", "X-Couch-Request-Id",
}

// credentials returns the headers that CouchDB might use to authenticate the worker, for use in
// requests that the sidecar makes on the worker's behalf. Proxy authentication headers can be
// configured with any name, so every header is included unless it is known to have another purpose.
func credentials(r *http.Request) http.Header {
	out := forwardHeaders(r.Header)
	maps.DeleteFunc(out, func(name string, _ []string) bool {
		return slices.ContainsFunc(nonAuthHeaderPrefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
	})
	return out
}
