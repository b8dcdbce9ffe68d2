package diagnose

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/starintel/fencerider/couch/client"
)

// explainStatus explains an HTTP error status. It returns false if err has no status that it
// recognizes.
func (s Server) explainStatus(err error) (Problem, bool) {
	status, reason := client.StatusAndReason(err)
	responds := fmt.Sprintf("the server returned HTTP %d", status)
	switch {
	case client.IsLockout(err):
		return Problem{
			"the server returned HTTP 403: the user is locked out after too many wrong passwords",
			s.WrongLogin().Remedy + "; also check other sidecars that connect from this address; " +
				"the lockout expires after five minutes by default",
		}, true
	case status == http.StatusForbidden, status == http.StatusUnauthorized && strings.HasPrefix(reason, "You are not"):
		return Problem{
			responds + ": the user lacks a permission",
			"grant the user in " + s.Setting + " read and write access to the database, as `fencerider setup` does",
		}, true
	case status == http.StatusUnauthorized:
		p := s.WrongLogin()
		return Problem{responds + ": " + p.Cause, p.Remedy}, true
	case status == http.StatusNotFound:
		return s.WrongPath(), true
	case status == http.StatusInsufficientStorage:
		return Problem{responds + ": its disk is full", "free disk space on the server, or compact its databases"}, true
	case status == http.StatusInternalServerError:
		return Problem{responds, "read CouchDB's log, and check its free disk space and memory"}, true
	case status > http.StatusInternalServerError:
		return Problem{responds,
			"CouchDB is starting, overloaded or in maintenance, or a proxy cannot reach it; " +
				"check the logs of CouchDB and the proxy"}, true
	}
	return Problem{}, false
}

// WrongPath returns the problem for a URL that reaches an HTTP server, but doesn't point to the
// root of a CouchDB server.
func (s Server) WrongPath() Problem {
	return Problem{"the URL does not point to the root of a CouchDB server",
		"correct the path in " + s.Setting + "; the path must not include a database name"}
}
