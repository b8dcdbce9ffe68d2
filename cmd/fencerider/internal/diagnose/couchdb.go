package diagnose

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/starintel/fencerider/couch/client"
)

// explainStatus explains an HTTP response with an error status.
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

// WrongPath is the problem of a URL that leads to an HTTP server, but not to the root of a CouchDB.
func (s Server) WrongPath() Problem {
	return Problem{"its URL does not lead to the root of a CouchDB", "correct the path in " + s.Setting + "; it must not name a database"}
}
