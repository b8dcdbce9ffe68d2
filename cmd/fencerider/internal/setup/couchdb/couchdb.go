// Package couchdb creates the sidecars' user and the databases. It only adds: a user keeps its roles, and a
// database keeps everybody who can use it.
//
// The role fencerider opens every database that admits it. So only the first deployment at a server gets that role, and a
// user for a database that admits it, since a validation function may demand it. Any other user is admitted by its name.
//
//   - The design document _design/fencerider-writers demands the role. If another validation function demands it, the operator
//     must first add that role to the database's members.
//   - The databases of a user without the role do not admit the roles of workers and readers.
//   - A user that has the role keeps it, and the setup names up to 25 other users of that role. If their search takes over 20
//     s, as among tens of thousands of users, the setup warns, and gives a new user the role.
package couchdb

import (
	"cmp"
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

	// replyTimeout is long, since CouchDB 3.4 and later compute a costly hash for a new password, and for its first login.
	replyTimeout = 5 * time.Minute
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

// addMissing adds the roles or names that a user or the members of a database lack, and returns them.
func addMissing(o object, list string, wanted ...string) []string {
	present := field[[]string](o, list)
	lacking := slices.DeleteFunc(wanted, func(item string) bool { return slices.Contains(present, item) })
	set(o, list, append(present, lacking...))
	return lacking
}

// send returns the status of a request. Each status but success and the expected ones is an error.
func (s Server) send(ctx context.Context, as client.Couch, method, path string, body object, expected ...int) (object, int, error) {
	defer s.Log.ReportWait("CouchDB's answer")()
	limited, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	answer, err := object{}, error(nil)
	if body == nil {
		err = as.DoJSON(limited, method, "/"+path, nil, &answer)
	} else {
		err = as.DoJSON(limited, method, "/"+path, body, &answer)
	}
	switch status, _ := client.StatusAndReason(err); {
	case err == nil:
		return answer, http.StatusOK, nil
	case status == 0:
		return nil, 0, s.Address.Unreachable(ctx, err)
	case slices.Contains(expected, status):
		return object{}, status, nil
	case method != http.MethodPut:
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
		password, _ := s.Admin.URL.User.Password()
		return fmt.Errorf("cannot log in to CouchDB at %s as %s: it has answered %d%s", s.Admin.URL.Host, name, status, diagnose.PasswordHint(password))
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

// CanLogIn tries a login once.
func (s Server) CanLogIn(ctx context.Context, u User) (bool, error) {
	as, address := s.Admin, *s.Admin.URL
	address.User, as.URL = url.UserPassword(u.Name, u.Password), &address
	_, status, err := s.send(ctx, as, http.MethodGet, "_session", nil, http.StatusUnauthorized, http.StatusForbidden)
	return status == http.StatusOK, err
}

// RegistryHasNamespace reports whether the registry has an entry of a namespace.
func (s Server) RegistryHasNamespace(ctx context.Context, registry, namespace string) (bool, error) {
	prefix := namespace + "~"
	answer, err := s.get(ctx, registry+"/_all_docs?limit=1&startkey="+url.QueryEscape(`"`+prefix+`"`))
	rows := field[[]object](answer, "rows")
	return len(rows) > 0 && strings.HasPrefix(field[string](rows[0], "id"), prefix), err
}

// Spec is what a deployment needs.
type Spec struct {
	Sidecar   User
	Registry  string
	Databases []string
}

// Prepare creates what is missing.
func (s Server) Prepare(ctx context.Context, w Spec) (Access, error) {
	// A new server may lack the database of its users.
	if _, err := s.create(ctx, "_users"); err != nil {
		return Access{}, err
	}
	a, err := s.prepareUser(ctx, w)
	if err != nil {
		return a, err
	}
	// The sidecars' user is no administrator, so it cannot create the registry itself.
	for _, name := range append([]string{w.Registry}, w.Databases...) {
		if err := s.prepareDatabase(ctx, name, w, a); err != nil {
			return a, err
		}
	}
	return a, nil
}

// Access says how the sidecars' user is admitted.
type Access struct {
	byRole bool
	// otherRoleUsers are the other users with the role.
	otherRoleUsers []string
}

// roleHolders returns up to 25 users with the sidecars' role. CouchDB reads every user for that, so the search can stay unfinished.
func (s Server) roleHolders(ctx context.Context) (names []string, isFinished bool, err error) {
	const searchTime = 20 * time.Second
	limited, cancel := context.WithTimeout(ctx, searchTime)
	defer cancel()
	query := object{"selector": []byte(`{"roles":{"$elemMatch":{"$eq":"` + sidecarRole + `"}}}`), "fields": []byte(`["name"]`), "limit": []byte("25")}
	answer, _, err := s.send(limited, s.Admin, http.MethodPost, "_users/_find", query, http.StatusNotFound)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		s.Log.Printf("warning: the search for users with the role %s was given up after %.0f s; such users can write to each other's databases",
			sidecarRole, searchTime.Seconds())
		return nil, false, nil
	}
	for _, user := range field[[]object](answer, "docs") {
		names = append(names, field[string](user, "name"))
	}
	return names, true, err
}

// expectsRole reports whether a database admits the sidecars' role, or has the validation function that demands it.
func (s Server) expectsRole(ctx context.Context, name string) (bool, error) {
	design, designErr := s.get(ctx, name+writersPath)
	security, err := s.get(ctx, name+"/_security")
	admitsRole := slices.Contains(field[[]string](field[object](security, "members"), "roles"), sidecarRole)
	return len(design) > 0 || admitsRole, cmp.Or(designErr, err)
}

// prepareUser creates the sidecars' user, or gives an existing one the role.
func (s Server) prepareUser(ctx context.Context, w Spec) (a Access, err error) {
	u := w.Sidecar
	account, accountErr := s.get(ctx, userPath(u.Name))
	holders, knowsHolders, err := s.roleHolders(ctx)
	a.otherRoleUsers = slices.DeleteFunc(holders, func(name string) bool { return name == u.Name })
	hasRole := slices.Contains(field[[]string](account, "roles"), sidecarRole)
	isFirst := len(a.otherRoleUsers) == 0 && (knowsHolders || len(account) == 0)
	a.byRole = hasRole || isFirst
	for _, name := range w.Databases {
		expects, databaseErr := s.expectsRole(ctx, name)
		a.byRole, err = a.byRole || expects, cmp.Or(err, databaseErr)
	}
	if err := cmp.Or(accountErr, err); err != nil {
		return a, err
	}
	isNew, change := len(account) == 0, "added the role "+sidecarRole
	if !isNew && hasRole == a.byRole {
		s.Log.Printf("user %s: unchanged", u.Name)
		return a, nil
	}
	if isNew {
		change = "created with the role " + sidecarRole
		set(account, "name", u.Name)
		set(account, "type", "user")
		set(account, "password", u.Password)
		set(account, "roles", []string{})
	}
	if !a.byRole {
		change = "created without the role " + sidecarRole + ", which would open the databases of another deployment"
	} else if addMissing(account, "roles", sidecarRole); len(a.otherRoleUsers) > 0 {
		change += fmt.Sprintf(", which one of its databases expects; that role also opens the databases of %s", quoted(a.otherRoleUsers))
	}
	return a, s.Log.Apply(func() error { return s.put(ctx, userPath(u.Name), account) }, "user %s: %s", u.Name, change)
}
