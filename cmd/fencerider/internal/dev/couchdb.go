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

// couchTimeout limits how long [CouchRoot] may spend locating the CouchDB server.
const couchTimeout = 10 * time.Second

// CouchRoot returns the root URL of the CouchDB server, given a client for the worker's CouchDB
// URL. That URL's path may contain a prefix for the server, a database name, or both. The root is
// the shortest path prefix that responds with CouchDB's welcome message.
func CouchRoot(ctx context.Context, server client.Couch) (*url.URL, error) {
	ctx, cancel := context.WithTimeout(ctx, couchTimeout)
	defer cancel()
	worker := server.URL
	at := &url.URL{Scheme: worker.Scheme, User: worker.User, Host: worker.Host, Path: "/"}
	status := 0
	for segment := range strings.SplitSeq(strings.TrimSuffix(worker.EscapedPath(), "/"), "/") {
		at = at.JoinPath(segment + "/")
		server.URL = at
		// Use the transport directly, because kivik follows redirects and hides the response's
		// "error" field.
		res, err := server.Transport.RoundTrip(server.Request(ctx, http.MethodGet, request.Target{}, server.AuthHeader(), nil, 0))
		if err != nil {
			return nil, fmt.Errorf("cannot reach %s: %w", at.Host, err)
		}
		var response struct{ Version, Error string }
		// Invalid JSON means that this isn't CouchDB.
		_ = json.NewDecoder(io.LimitReader(res.Body, 64<<10)).Decode(&response)
		_ = res.Body.Close()
		// An "unauthorized" error also identifies CouchDB. It can occur with a valid URL, because
		// the worker may supply its password separately.
		status = res.StatusCode
		if response.Version != "" || response.Error == "unauthorized" {
			return at, nil
		}
	}
	return nil, &NotCouchDBError{worker.Redacted(), status}
}

// NotCouchDBError means that an HTTP server responded at the URL, but the response wasn't from
// CouchDB.
type NotCouchDBError struct {
	address string
	status  int
}

func (e *NotCouchDBError) Error() string {
	return fmt.Sprintf("%s does not appear to be a CouchDB server (it responded with HTTP %d)", e.address, e.status)
}

// MayNeedTLS reports whether the server responded with HTTP 400, as many HTTPS servers do when they
// receive a plain HTTP request.
func (e *NotCouchDBError) MayNeedTLS() bool { return e.status == http.StatusBadRequest }
