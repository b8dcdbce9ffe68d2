package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/starintel/fencerider/couch/request"
)

// mayLockOut reports whether a CouchDB version can lock users out after wrong passwords, as 3.4 and
// later do. It returns true if the version is unknown.
func mayLockOut(version string) bool {
	var major, minor int
	_, err := fmt.Sscanf(version, "%d.%d", &major, &minor)
	return err != nil || major > 3 || major == 3 && minor >= 4
}

// versionIn returns the CouchDB version from the Server response header. It returns "" if a proxy
// has replaced that header.
func versionIn(header http.Header) string {
	if version, found := strings.CutPrefix(header.Get("Server"), "CouchDB/"); found {
		return version
	}
	return ""
}

// fetchVersion returns the version from CouchDB's welcome message (GET /), or "" if that fails. The
// request carries no credentials, so it doesn't count toward a lockout.
func (c Couch) fetchVersion(ctx context.Context) string {
	res, err := c.Transport.RoundTrip(c.Request(ctx, http.MethodGet, request.Target{}, http.Header{}, nil, 0))
	if err != nil {
		return ""
	}
	defer func() { _ = res.Body.Close() }()
	var welcome struct{ CouchDB, Version string }
	if json.NewDecoder(io.LimitReader(res.Body, MaxShortResponse)).Decode(&welcome) != nil || welcome.CouchDB == "" {
		return ""
	}
	return welcome.Version
}
