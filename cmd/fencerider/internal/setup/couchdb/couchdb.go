// Package couchdb creates the sidecars' user and the databases. It only adds: a user keeps its roles, and a
// database keeps everybody who can use it.
package couchdb

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
	"github.com/starintel/fencerider/couch/client"
)

const (
	sidecarRole = "fencerider"
	workerRole  = "fencerider-worker"
	readerRole  = "fencerider-reader"
	adminRole   = "_admin"

	// workerUser is the user that deploy/couchdb/setup.sh creates for workers that log in themselves.
	workerUser = "worker"

	// replyTime is long, since CouchDB 3.4 and later compute a costly hash for a new password, and for its first login.
	replyTime = 5 * time.Minute
)

// User is a login.
type User struct{ Name, Password string }

// Server is a CouchDB.
type Server struct {
	// Admin has the administrator's login.
	Admin   client.Couch
	Address diagnose.Server
	Log     change.Log
}

// object is a JSON object. Fields that this package does not know are written back.
type object map[string]json.RawMessage

// field returns a field, or the zero value if the object has none of that type.
func field[T any](o object, name string) (value T) {
	_ = json.Unmarshal(o[name], &value)
	return value
}

func set[T string | []string | object](o object, name string, value T) {
	o[name], _ = json.Marshal(value) // these types have an encoding
}

// addRoles adds the roles that a user or the members of a database lack, and returns them.
func addRoles(o object, wanted ...string) []string {
	roles := field[[]string](o, "roles")
	lacking := slices.DeleteFunc(wanted, func(role string) bool { return slices.Contains(roles, role) })
	set(o, "roles", append(roles, lacking...))
	return lacking
}

// send returns the status of a request. Each status but success and the expected ones is an error.
func (s Server) send(ctx context.Context, as client.Couch, method, path string, body object, expected ...int) (object, int, error) {
	defer s.Log.Waiting("CouchDB's answer")()
	limited, cancel := context.WithTimeout(ctx, replyTime)
	defer cancel()
	answer, err := object{}, error(nil)
	if body == nil {
		err = as.DoJSON(limited, method, "/"+path, nil, &answer)
	} else {
		err = as.DoJSON(limited, method, "/"+path, body, nil)
	}
	switch status, _ := client.Refusal(err); {
	case err == nil:
		return answer, http.StatusOK, nil
	case status == 0:
		return nil, 0, s.Address.Unreachable(ctx, err)
	case slices.Contains(expected, status):
		return object{}, status, nil
	case method == http.MethodGet:
		return nil, status, fmt.Errorf("cannot read %s: CouchDB answered %d", path, status)
	default:
		return nil, status, fmt.Errorf("cannot write %s: CouchDB answered %d", path, status)
	}
}

// get returns an empty object if there is none.
func (s Server) get(ctx context.Context, path string) (object, error) {
	answer, _, err := s.send(ctx, s.Admin, http.MethodGet, path, nil, http.StatusNotFound)
	return answer, err
}

func (s Server) put(ctx context.Context, path string, body object) error {
	_, _, err := s.send(ctx, s.Admin, http.MethodPut, path, body)
	return err
}

// CheckAdmin returns an error unless the login is that of an administrator.
func (s Server) CheckAdmin(ctx context.Context) error {
	name := s.Admin.URL.User.Username()
	session, status, err := s.send(ctx, s.Admin, http.MethodGet, "_session", nil)
	switch {
	case err != nil && status != 0:
		return fmt.Errorf("cannot log in to CouchDB at %s as %s: it has answered %d", s.Admin.URL.Host, name, status)
	case err != nil:
		return err
	case !slices.Contains(field[[]string](field[object](session, "userCtx"), "roles"), adminRole):
		return fmt.Errorf("%s is no administrator of CouchDB", name)
	}
	return nil
}

func userPath(name string) string { return "_users/org.couchdb.user:" + url.PathEscape(name) }

// HasUser reports whether a user exists.
func (s Server) HasUser(ctx context.Context, name string) (bool, error) {
	account, err := s.get(ctx, userPath(name))
	return len(account) > 0, err
}

// Accepts tries a login once.
func (s Server) Accepts(ctx context.Context, u User) (bool, error) {
	as, address := s.Admin, *s.Admin.URL
	address.User, as.URL = url.UserPassword(u.Name, u.Password), &address
	_, status, err := s.send(ctx, as, http.MethodGet, "_session", nil, http.StatusUnauthorized, http.StatusForbidden)
	return status == http.StatusOK, err
}

// RegistryKnows reports whether the registry has an entry of a namespace.
func (s Server) RegistryKnows(ctx context.Context, registry, namespace string) (bool, error) {
	prefix := namespace + "~"
	answer, err := s.get(ctx, registry+"/_all_docs?limit=1&startkey="+url.QueryEscape(`"`+prefix+`"`))
	rows := field[[]object](answer, "rows")
	return len(rows) > 0 && strings.HasPrefix(field[string](rows[0], "id"), prefix), err
}

// Wanted is what a deployment needs.
type Wanted struct {
	Sidecar   User
	Registry  string
	Databases []string
}

// Prepare creates what is missing.
func (s Server) Prepare(ctx context.Context, w Wanted) error {
	// A new server may lack the database of its users.
	if _, err := s.create(ctx, "_users"); err != nil {
		return err
	}
	if err := s.prepareUser(ctx, w.Sidecar); err != nil {
		return err
	}
	// The sidecars' user is no administrator, so it cannot create the registry itself.
	for _, name := range append([]string{w.Registry}, w.Databases...) {
		if err := s.prepareDatabase(ctx, name, w); err != nil {
			return err
		}
	}
	return nil
}

// prepareUser creates the sidecars' user, or gives an existing one the role.
func (s Server) prepareUser(ctx context.Context, u User) error {
	account, err := s.get(ctx, userPath(u.Name))
	if err != nil {
		return err
	}
	verb := "added"
	if len(account) == 0 {
		verb = "created with"
		set(account, "name", u.Name)
		set(account, "type", "user")
		set(account, "password", u.Password)
	}
	if len(addRoles(account, sidecarRole)) == 0 {
		s.Log.Say("user %s: unchanged", u.Name)
		return nil
	}
	write := func() error { return s.put(ctx, userPath(u.Name), account) }
	return s.Log.Make(write, "user %s: %s the role %s", u.Name, verb, sidecarRole)
}
