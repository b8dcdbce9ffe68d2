package client

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/go-kivik/kivik/v4"
	"github.com/go-kivik/kivik/v4/couchdb"
	"github.com/go-kivik/kivik/v4/couchdb/chttp"
)

// Size limits of a response, in bytes.
const (
	// MaxShortResponse is the size limit for responses that contain no documents.
	MaxShortResponse = 1 << 20
	// MaxResponse is the size limit for responses with documents that are read into memory.
	MaxResponse = 64 << 20
)

// Kivik wraps the kivik CouchDB client so that it can safely be called with any database name.
type Kivik struct{ *kivik.Client }

// DB returns a handle for the named database. Colons are escaped, because kivik would parse such a
// name as a URL and then request the wrong path or panic. CouchDB allows neither colons nor percent
// signs in database names, so it refuses the escaped name just as it would the original.
func (k Kivik) DB(name string) *kivik.DB { return k.Client.DB(strings.ReplaceAll(name, ":", "%3A")) }

// Kivik returns a kivik client for the sidecar's own requests. It reads at most maxResponse bytes
// of each response, and doesn't need to be closed.
func (c Couch) Kivik(maxResponse int64) Kivik {
	option := couchdb.OptionHTTPClient(&http.Client{Transport: kivikTransport{c, maxResponse}})
	k, _ := kivik.New("couch", c.root(), option, couchdb.OptionNoRequestCompression()) // fails only for a malformed URL
	return Kivik{k}
}

// GetJSON sends a GET request to an endpoint that kivik has no method for, and decodes the JSON
// response. path must already be escaped.
func (c Couch) GetJSON(ctx context.Context, path string, into any) error {
	// fails only for a malformed URL
	k, _ := chttp.New(&http.Client{Transport: kivikTransport{c, MaxShortResponse}}, c.root(), kivik.Params(nil))
	return k.DoJSON(ctx, http.MethodGet, path, nil, into)
}

// DoJSON sends a JSON request that kivik has no method for, and decodes at most [MaxResponse] bytes
// of the response. path must already be escaped. body and into may be nil.
func (c Couch) DoJSON(ctx context.Context, method, path string, body, into any) error {
	// fails only for a malformed URL
	k, _ := chttp.New(&http.Client{Transport: kivikTransport{c, MaxResponse}}, c.root(), kivik.Params(nil))
	options := &chttp.Options{NoGzip: true}
	if body != nil {
		options.GetBody = chttp.BodyEncoder(body)
	}
	if into != nil {
		return k.DoJSON(ctx, method, path, options, into)
	}
	_, err := k.DoError(ctx, method, path, options) //nolint:bodyclose // DoError closes the body
	return err
}

// root returns the server's URL without its path or credentials. The path is added later by
// kivikTransport, because with a base path kivik would unescape slashes in database names.
func (c Couch) root() string {
	return (&url.URL{Scheme: c.URL.Scheme, Host: c.URL.Host, Path: "/"}).String()
}

// StatusAndReason extracts CouchDB's HTTP status and error reason from a kivik error. The status is
// zero if the server didn't respond, whereas [kivik.HTTPStatus] would make one up.
func StatusAndReason(err error) (status int, reason string) {
	if e, ok := errors.AsType[*chttp.HTTPError](err); ok {
		return e.HTTPStatus(), e.Reason
	}
	return 0, ""
}

// Ping returns an error unless the server responds with a status below 500. It sends no
// credentials, because repeated pings with a wrong password would make CouchDB lock the user out.
func (c Couch) Ping(ctx context.Context) error {
	c.URL = c.withPath("", "")
	_, err := c.Kivik(MaxShortResponse).Ping(ctx)
	if status, _ := StatusAndReason(err); status != 0 && status < http.StatusInternalServerError {
		return nil
	}
	return err
}

// kivikTransport adds the server's base path and the sidecar's credentials to kivik's requests, and
// limits the size of the responses.
type kivikTransport struct {
	Couch
	maxResponse int64
}

// RoundTrip implements [http.RoundTripper].
func (t kivikTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	if r.Body != nil {
		// Buffer the body and send a Content-Length. kivik would use chunked encoding, which takes
		// CouchDB 20% longer to process.
		body, err := io.ReadAll(r.Body)
		_ = r.Body.Close()
		if err != nil {
			return nil, err
		}
		r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
		r.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
	}
	if redirect := r.Response; redirect == nil {
		// Escape plus signs, which CouchDB would read as spaces in a path.
		r.URL = t.withPath(strings.ReplaceAll(r.URL.EscapedPath(), "+", "%2B"), r.URL.RawQuery)
	} else if redirect.Request.Method != r.Method {
		return nil, errors.New("refusing to follow a redirect from CouchDB that would turn a write into a GET; check the CouchDB URL")
	}
	leavesTLS := t.URL.Scheme == "https" && r.URL.Scheme != "https"
	if t.URL.User != nil && r.URL.Hostname() == t.URL.Hostname() && !leavesTLS {
		r.Header["Authorization"] = t.AuthHeader()["Authorization"]
	}
	res, err := t.Transport.RoundTrip(r)
	if err == nil {
		res.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(res.Body, t.maxResponse), res.Body}
	}
	return res, err
}
