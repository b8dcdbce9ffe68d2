package couch

import (
	"maps"
	"net/http"
	"slices"
	"strings"
)

// credentialHeaders are the headers by which CouchDB authenticates a request by default.
var credentialHeaders = []string{"Authorization", "Cookie", "X-Auth-Couchdb-Username", "X-Auth-Couchdb-Roles", "X-Auth-Couchdb-Token"}

// droppedHeaders never reach CouchDB. Some of them make CouchDB act on another request than the one
// that the sidecar has classified. Others are meant for the sidecar, or belong to one connection.
var droppedHeaders = []string{
	"X-Http-Method-Override", "X-Forwarded-Host", "X-Couchdb-Requested-Path", "X-Couchdb-Vhost-Path",
	"Fencerider-Lease", "Fencerider-Code", "Idempotency-Key", "X-Idempotency-Key",
	"Connection", "Proxy-Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Authorization", "Te", "Trailer", "Transfer-Encoding", "Upgrade",
}

// forwardHeaders copies the headers that may reach CouchDB.
func forwardHeaders(in http.Header) http.Header {
	out := make(http.Header, len(in)+1)
	for name, values := range in {
		if !slices.Contains(droppedHeaders, name) && !strings.HasPrefix(name, "X-Fence-") && !strings.HasPrefix(name, "X-Fencerider-") {
			// The values are shared. Clipping makes an append copy them.
			out[name] = slices.Clip(values)
		}
	}
	for _, v := range in.Values("Connection") {
		for name := range strings.SplitSeq(v, ",") {
			out.Del(strings.TrimSpace(name))
		}
	}
	if _, ok := out["User-Agent"]; !ok {
		// Without this Go would add one of its own.
		out["User-Agent"] = nil
	}
	return out
}

// nonAuthHeaderPrefixes begin the names of headers that describe a request and say nothing about its sender.
var nonAuthHeaderPrefixes = []string{
	"Accept", "Content-", "If-", "Range", "Expect", "Destination", "Cache-Control", "Pragma", "Prefer", "Origin", "Referer", "User-Agent", "Sec-",
	"X-Couch-Full-Commit", "X-Couch-Request-Id",
}

// credentials returns the headers by which CouchDB may authenticate the worker. Requests that the sidecar makes for the
// worker carry them. An operator can give the headers of proxy authentication any name, so every header is included
// unless it is known to have another purpose.
func credentials(r *http.Request) http.Header {
	out := forwardHeaders(r.Header)
	maps.DeleteFunc(out, func(name string, _ []string) bool {
		return slices.ContainsFunc(nonAuthHeaderPrefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
	})
	return out
}
