package dev

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/request"
)

// couchTimeout bounds the search for CouchDB.
const couchTimeout = 10 * time.Second

// CouchRoot returns the URL of the server in a worker's address of CouchDB. The address's path may lead to the server, to a
// database, or to both. The server is at the shortest prefix that returns CouchDB's welcome message.
func CouchRoot(ctx context.Context, server client.Couch) (*url.URL, error) {
	ctx, cancel := context.WithTimeout(ctx, couchTimeout)
	defer cancel()
	worker := server.URL
	at := &url.URL{Scheme: worker.Scheme, User: worker.User, Host: worker.Host, Path: "/"}
	status := 0
	for segment := range strings.SplitSeq(strings.TrimSuffix(worker.EscapedPath(), "/"), "/") {
		at = at.JoinPath(segment + "/")
		server.URL = at
		// The request bypasses kivik, which follows redirects and hides the field "error" of a response.
		res, err := server.Transport.RoundTrip(server.Request(ctx, http.MethodGet, request.Target{}, server.AuthHeader(), nil, 0))
		if err != nil {
			return nil, fmt.Errorf("%s does not answer: %w", at.Host, err)
		}
		var response struct{ Version, Error string }
		_ = json.NewDecoder(io.LimitReader(res.Body, 64<<10)).Decode(&response) // any other response is not CouchDB's
		_ = res.Body.Close()
		// A worker may have its password elsewhere than in the address.
		status = res.StatusCode
		if response.Version != "" || response.Error == "unauthorized" {
			return at, nil
		}
	}
	return nil, &NotCouchDBError{worker.Redacted(), status}
}

// NotCouchDBError means that an HTTP server responds at an address, but not as CouchDB does.
type NotCouchDBError struct {
	address string
	status  int
}

func (e *NotCouchDBError) Error() string {
	return fmt.Sprintf("%s answers with HTTP %d, and not as CouchDB does", e.address, e.status)
}

// MayNeedTLS reports whether the response is that of many HTTPS servers to a request without TLS.
func (e *NotCouchDBError) MayNeedTLS() bool { return e.status == http.StatusBadRequest }
