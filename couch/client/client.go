// Package client is the HTTP client for all requests to CouchDB. It handles node selection, TLS,
// the sidecar's credentials and response size limits.
//
// A [Couch] offers two ways to make requests, which share its connections:
//
//   - [Couch.Kivik] is for the sidecar's own requests, and uses the credentials in the URL.
//   - [Couch.Request] builds a raw request with the caller's headers. The proxy and couch/docwrite
//     need raw requests because they must pass documents and responses through byte for byte.
//
// In a cluster, only one node is used at a time, because revision checks don't prevent conflicts
// between writes to different nodes.
package client

import (
	"context"
	"encoding/base64"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/leaseclient"
)

// Couch is a client for one CouchDB server or cluster. Copies of a Couch share their connections
// and are safe for concurrent use.
type Couch struct {
	// URL is the server's address, including the sidecar's credentials. Its path is prepended to
	// the path of every request.
	URL *url.URL
	// Transport sends the HTTP requests. It includes any middleware added by
	// [Couch.WithMiddleware].
	Transport http.RoundTripper

	transport *Transport
}

// New returns a client with its own connection pool. It doesn't connect until the first request.
func New(u *url.URL, o Options) Couch {
	t := NewTransport(o)
	return Couch{u, t, t}
}

// WithMiddleware returns a copy of the client whose transport is wrapped by wrap, for example to
// record metrics.
func (c Couch) WithMiddleware(wrap func(http.RoundTripper) http.RoundTripper) Couch {
	c.Transport = wrap(c.Transport)
	return c
}

// Close closes idle connections.
func (c Couch) Close() {
	if c.transport != nil {
		c.transport.CloseIdleConnections()
	}
}

// Validate returns an error unless the client's URL is an http or https URL with a host.
func (c Couch) Validate() error {
	if u := c.URL; u == nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
		return &leaseclient.InvalidError{Field: "couchdb_url", Reason: "must be a URL of the form http[s]://host[:port][/path]"}
	}
	return nil
}

// AuthHeader returns the headers for a raw request that authenticates with the credentials in the
// client's URL.
func (c Couch) AuthHeader() http.Header {
	header := http.Header{"Accept": {"application/json"}, "User-Agent": {"fencerider"}}
	if u := c.URL.User; u != nil {
		password, _ := u.Password()
		header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(u.Username()+":"+password)))
	}
	return header
}

// Address returns the absolute URL for the path and query in t, without credentials.
func (c Couch) Address(t request.Target) *url.URL { return c.withPath(t.Path(), t.RawQuery()) }

// withPath returns the server's URL, without credentials, with the given path appended and the
// query set. path must already be escaped.
func (c Couch) withPath(path, query string) *url.URL {
	u := &url.URL{Scheme: c.URL.Scheme, Host: c.URL.Host, RawPath: strings.TrimSuffix(c.URL.EscapedPath(), "/") + path, RawQuery: query}
	u.Path, _ = url.PathUnescape(u.RawPath)
	return u
}

// Request builds a raw HTTP request with the caller's headers. A request with a body is never
// retried unless the caller sets GetBody.
func (c Couch) Request(ctx context.Context, method string, t request.Target, header http.Header, body io.Reader, length int64) *http.Request {
	r := (&http.Request{
		Method: method, URL: c.Address(t), Header: header, Host: c.URL.Host,
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
	}).WithContext(ctx)
	if body != nil {
		r.Body, r.ContentLength = io.NopCloser(body), length
	}
	return r
}
