package client

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
)

// asCheckedConn returns the [checkedConn] underneath a connection from net/http, unwrapping TLS if
// necessary.
func asCheckedConn(c net.Conn) *checkedConn {
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	return c.(*checkedConn) // [Transport.dial] opens every connection
}

// unsafeToReuse reports whether the connection must not be reused after res, because CouchDB may
// close it without notice or send a second response on it. The next request, possibly from a
// different client, would then fail or read the wrong response.
func unsafeToReuse(res *http.Response) bool {
	r := res.Request
	// CouchDB stops reading a multipart body at the closing boundary, and parses the remaining bytes as a request.
	if strings.HasPrefix(r.Header.Get("Content-Type"), "multipart/") {
		return true
	}
	// CouchDB's request handler crashes after a list function that produced no output. CouchDB also
	// sends a design function's body even after status 204.
	if res.Body == http.NoBody && callsDesignFunction(r.URL.EscapedPath()) {
		return true
	}
	// CouchDB can fail partway through a listing, for example on an illegal ID among the keys of
	// _all_docs. It then sends an error response, followed by the rest of the listing.
	failed := res.StatusCode == http.StatusBadRequest || res.StatusCode == http.StatusInternalServerError
	mayList := r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodPost
	return failed && mayList
}

// designFunctions are the endpoints whose response is built by the code of a design document.
var designFunctions = []string{"_list", "_show", "_update", "_rewrite"}

func callsDesignFunction(path string) bool {
	for segment := range strings.SplitSeq(path, "/") {
		if slices.Contains(designFunctions, segment) {
			return true
		}
	}
	return false
}

// retire prevents new requests from starting on the connection, and closes it once the body of res
// has been closed.
func (c *checkedConn) retire(res *http.Response) {
	c.retired.Store(true)
	if res.Body == http.NoBody {
		_ = c.Close()
		return
	}
	res.Body = connClosingBody{res.Body, c}
}

// connClosingBody is a response body that closes its connection when the body is closed, so that
// the connection isn't reused.
type connClosingBody struct {
	io.ReadCloser
	conn net.Conn
}

// Close implements [io.Closer].
func (b connClosingBody) Close() error {
	err := b.ReadCloser.Close()
	_ = b.conn.Close() // net/http may already have closed it
	return err
}
