package client

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
)

// asCheckedConn returns the [checkedConn] below a connection of the HTTP library.
func asCheckedConn(c net.Conn) *checkedConn {
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	return c.(*checkedConn) // [Transport.dial] opens every connection
}

// unsafeToReuse reports whether CouchDB may close the connection after a response, or send a second response,
// without announcing it. The next request, which may be another client's, would fail or read the wrong response.
func unsafeToReuse(res *http.Response) bool {
	r := res.Request
	// CouchDB stops reading a multipart body at the closing boundary, and parses the remaining bytes as a request.
	if strings.HasPrefix(r.Header.Get("Content-Type"), "multipart/") {
		return true
	}
	// CouchDB crashes after a list function that has sent nothing. It also sends a function's body after the status 204.
	if res.Body == http.NoBody && callsDesignFunction(r.URL.EscapedPath()) {
		return true
	}
	// CouchDB can fail in the middle of a list, as for an illegal id among the keys of _all_docs. It then sends the
	// error, followed by the rest of the list.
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

// retire closes the connection when its response has been read, and lets no further request begin on it.
func (c *checkedConn) retire(res *http.Response) {
	c.retired.Store(true)
	if res.Body == http.NoBody {
		_ = c.Close()
		return
	}
	res.Body = connClosingBody{res.Body, c}
}

// connClosingBody is the body of the last response on a connection.
type connClosingBody struct {
	io.ReadCloser
	conn net.Conn
}

// Close implements [io.Closer].
func (b connClosingBody) Close() error {
	err := b.ReadCloser.Close()
	_ = b.conn.Close() // the library may have closed it
	return err
}
