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
	// MaxShortResponse is enough for everything but documents.
	MaxShortResponse = 1 << 20
	// MaxResponse bounds documents that are held in memory.
	MaxResponse = 64 << 20
)

// Kivik is kivik's client, made safe for every name of a database.
type Kivik struct{ *kivik.Client }

// DB returns a database. kivik reads a name with a colon as a URL, and then asks for another path or panics. CouchDB allows
// neither a colon nor a percent sign, so it refuses the escaped name as it would the given one.
func (k Kivik) DB(name string) *kivik.DB { return k.Client.DB(strings.ReplaceAll(name, ":", "%3A")) }

// Kivik returns a client for the sidecar's own requests, which reads at most maxResponse bytes of a response. It needs no
// closing.
func (c Couch) Kivik(maxResponse int64) Kivik {
	option := couchdb.OptionHTTPClient(&http.Client{Transport: kivikTransport{c, maxResponse}})
	k, _ := kivik.New("couch", c.root(), option, couchdb.OptionNoRequestCompression()) // only a malformed URL fails
	return Kivik{k}
}

// GetJSON reads an endpoint for which kivik has no method. The path is escaped.
func (c Couch) GetJSON(ctx context.Context, path string, into any) error {
	k, _ := chttp.New(&http.Client{Transport: kivikTransport{c, MaxShortResponse}}, c.root(), kivik.Params(nil)) // as in Kivik
	return k.DoJSON(ctx, http.MethodGet, path, nil, into)
}

// DoJSON sends a request for which kivik has no method, and reads at most [MaxResponse] bytes. The path is escaped. body and
// into may be nil.
func (c Couch) DoJSON(ctx context.Context, method, path string, body, into any) error {
	k, _ := chttp.New(&http.Client{Transport: kivikTransport{c, MaxResponse}}, c.root(), kivik.Params(nil)) // as in Kivik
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

// root returns the URL without path and credentials. Below a path, kivik would unescape the slash in the name of a database.
func (c Couch) root() string {
	return (&url.URL{Scheme: c.URL.Scheme, Host: c.URL.Host, Path: "/"}).String()
}

// StatusAndReason returns the status and the reason of the response that caused an error of kivik. The status is zero if the
// server has not responded; [kivik.HTTPStatus] would invent one.
func StatusAndReason(err error) (status int, reason string) {
	if e, ok := errors.AsType[*chttp.HTTPError](err); ok {
		return e.HTTPStatus(), e.Reason
	}
	return 0, ""
}

// Ping returns an error unless the server responds with a status below 500. It sends no credentials, since CouchDB locks
// out a user whose login fails often.
func (c Couch) Ping(ctx context.Context) error {
	c.URL = c.withPath("", "")
	_, err := c.Kivik(MaxShortResponse).Ping(ctx)
	if status, _ := StatusAndReason(err); status != 0 && status < http.StatusInternalServerError {
		return nil
	}
	return err
}

// kivikTransport adds the server's path and the login to the requests of kivik, and limits the size of the responses.
type kivikTransport struct {
	Couch
	maxResponse int64
}

// RoundTrip implements [http.RoundTripper].
func (t kivikTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	if r.Body != nil {
		// kivik sends bodies in chunks, which takes CouchDB 20 % longer.
		body, err := io.ReadAll(r.Body)
		_ = r.Body.Close()
		if err != nil {
			return nil, err
		}
		r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
		r.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
	}
	if redirect := r.Response; redirect == nil {
		// CouchDB reads a plus sign in a path as a space.
		r.URL = t.withPath(strings.ReplaceAll(r.URL.EscapedPath(), "+", "%2B"), r.URL.RawQuery)
	} else if redirect.Request.Method != r.Method {
		return nil, errors.New("the server redirects a write to a read")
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
