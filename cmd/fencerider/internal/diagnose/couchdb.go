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
	responds := fmt.Sprintf("it answers %d", status)
	switch {
	case client.IsLockout(err):
		return Problem{
			"it answers 403: it has locked the user out after several wrong passwords",
			s.WrongLogin().Remedy + ", also of other sidecars at this address; the lockout ends by itself, by default after five minutes",
		}, true
	case status == http.StatusForbidden, status == http.StatusUnauthorized && strings.HasPrefix(reason, "You are not"):
		return Problem{
			responds + ": the user lacks a permission",
			"let the user of " + s.Setting + " read and write the database, as `fencerider setup` does",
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
		return Problem{responds, "CouchDB is starting, overloaded or in maintenance, or a proxy cannot reach it: read their logs"}, true
	}
	return Problem{}, false
}

// WrongPath returns the problem for a URL that reaches an HTTP server, but doesn't point to the
// root of a CouchDB server.
func (s Server) WrongPath() Problem {
	return Problem{"its URL does not lead to the root of a CouchDB", "correct the path in " + s.Setting + "; it must not name a database"}
}
