// Package client sends all requests to CouchDB. It handles the choice of a node, TLS, the sidecar's login and the size
// limits of responses.
//
// A [Couch] hands out two kinds of requests, which share its connections:
//
//   - [Couch.Kivik] carries the sidecar's own requests, with the credentials of the URL.
//   - [Couch.Request] builds a raw request with the caller's headers. The proxy and couch/docwrite need these, since
//     documents and responses must pass byte for byte.
//
// Of several nodes only one is used at a time, since a revision does not prevent conflicts between nodes.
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

// Couch is one CouchDB server or cluster. Copies share the connections, and are safe for concurrent use.
type Couch struct {
	// URL has the sidecar's credentials. Its path is put in front of the path of every request.
	URL *url.URL
	// Transport sends the requests.
	Transport http.RoundTripper

	transport *Transport
}

// New returns a client with connections of its own. It does not connect.
func New(u *url.URL, o Options) Couch {
	t := NewTransport(o)
	return Couch{u, t, t}
}

// WithMiddleware returns a client whose requests pass through a wrapper, such as one that measures them.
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

// Validate refuses a URL that names no HTTP server.
func (c Couch) Validate() error {
	if u := c.URL; u == nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
		return &leaseclient.InvalidError{Field: "couchdb_url", Reason: "must be http://host[:port][/path] or https://"}
	}
	return nil
}

// AuthHeader returns the headers of a raw request with the credentials of the URL.
func (c Couch) AuthHeader() http.Header {
	header := http.Header{"Accept": {"application/json"}, "User-Agent": {"fencerider"}}
	if u := c.URL.User; u != nil {
		password, _ := u.Password()
		header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(u.Username()+":"+password)))
	}
	return header
}

// Address returns the URL of a target, without credentials.
func (c Couch) Address(t request.Target) *url.URL { return c.withPath(t.Path(), t.RawQuery()) }

// withPath returns the URL of an escaped path below the server's path.
func (c Couch) withPath(path, query string) *url.URL {
	u := &url.URL{Scheme: c.URL.Scheme, Host: c.URL.Host, RawPath: strings.TrimSuffix(c.URL.EscapedPath(), "/") + path, RawQuery: query}
	u.Path, _ = url.PathUnescape(u.RawPath)
	return u
}

// Request returns a raw request. The transport does not send its body a second time, unless the caller sets GetBody.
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
