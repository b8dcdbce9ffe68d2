// Package couchdb creates the sidecars' CouchDB user and the deployment's databases. It never
// removes access: existing users keep their roles, and existing databases keep their members.
//
// A user with the role fencerider can access every database that lists this role as a member. To
// keep deployments apart, only the first deployment on a server gets the role, and later users are
// added to their databases by name. A later user does get the role if one of its databases already
// lists it, because a validation function may require it.
//
//   - The design document _design/fencerider-writers requires the role. If a different validation
//     function requires it, the operator must add the role to the database's members before running
//     setup.
//   - If the sidecars' user doesn't get the role, the worker and reader roles aren't added to its
//     databases either.
//   - A user that already has the role keeps it, and setup lists up to 25 other users with the
//     role. If the search for them takes more than 20 s, as it can with tens of thousands of users,
//     setup prints a warning and gives a new user the role.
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

	// replyTimeout limits each CouchDB request. It is long because CouchDB 3.4 and later compute a
	// slow password hash when a password is set and again on its first login.
	replyTimeout = 5 * time.Minute
)

// User holds the credentials of a CouchDB user.
type User struct{ Name, Password string }

// Server is the CouchDB server that setup prepares.
type Server struct {
	// Admin is a client that logs in as CouchDB's administrator.
	Admin   client.Couch
	Address diagnose.Server
	Log     change.Log
}

// object is a JSON object with undecoded values, so that unknown fields are preserved when a
// document is written back.
type object map[string]json.RawMessage

// field decodes the named field of a JSON object. It returns the zero value if the field is missing
// or isn't of type T.
func field[T any](o object, name string) (value T) {
	_ = json.Unmarshal(o[name], &value)
	return value
}

func set[T string | []string | object](o object, name string, value T) {
	o[name], _ = json.Marshal(value) // can't fail for these types
}

// addMissing adds the wanted items to a list field of o, such as "roles" or "names", and returns
// the items that weren't there before.
func addMissing(o object, list string, wanted ...string) []string {
	present := field[[]string](o, list)
	lacking := slices.DeleteFunc(wanted, func(item string) bool { return slices.Contains(present, item) })
	set(o, list, append(present, lacking...))
	return lacking
}

// send makes a CouchDB request and returns the response body and status. Every success is reported
// as 200. Any other status is an error unless it is listed in expected.
func (s Server) send(ctx context.Context, as client.Couch, method, path string, body object, expected ...int) (object, int, error) {
	defer s.Log.ReportWait("CouchDB to respond")()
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
		return nil, status, fmt.Errorf("cannot read %s: CouchDB returned HTTP %d", path, status)
	default:
		return nil, status, fmt.Errorf("cannot write %s: CouchDB returned HTTP %d", path, status)
	}
}

// get reads a path as the administrator. It returns an empty object if CouchDB responds with 404.
func (s Server) get(ctx context.Context, path string) (object, error) {
	answer, _, err := s.send(ctx, s.Admin, http.MethodGet, path, nil, http.StatusNotFound)
	return answer, err
}

func (s Server) put(ctx context.Context, path string, body object) error {
	_, _, err := s.send(ctx, s.Admin, http.MethodPut, path, body)
	return err
}

// CheckAdmin returns an error unless the credentials in s.Admin belong to a CouchDB server
// administrator.
func (s Server) CheckAdmin(ctx context.Context) error {
	name := s.Admin.URL.User.Username()
	session, status, err := s.send(ctx, s.Admin, http.MethodGet, "_session", nil)
	switch {
	case err != nil && status != 0:
		password, _ := s.Admin.URL.User.Password()
		return fmt.Errorf("cannot log in to CouchDB at %s as %s: the server returned HTTP %d%s",
			s.Admin.URL.Host, name, status, diagnose.PasswordHint(password))
	case err != nil:
		return err
	case !slices.Contains(field[[]string](field[object](session, "userCtx"), "roles"), adminRole):
		return fmt.Errorf("the user %s is not a CouchDB administrator", name)
	}
	return nil
}

func userPath(name string) string { return "_users/org.couchdb.user:" + url.PathEscape(name) }

// HasUser reports whether CouchDB's _users database contains the named user.
func (s Server) HasUser(ctx context.Context, name string) (bool, error) {
	account, err := s.get(ctx, userPath(name))
	return len(account) > 0, err
}

// CanLogIn reports whether CouchDB accepts the user's credentials. It makes a single attempt.
func (s Server) CanLogIn(ctx context.Context, u User) (bool, error) {
	as, address := s.Admin, *s.Admin.URL
	address.User, as.URL = url.UserPassword(u.Name, u.Password), &address
	_, status, err := s.send(ctx, as, http.MethodGet, "_session", nil, http.StatusUnauthorized, http.StatusForbidden)
	return status == http.StatusOK, err
}

// RegistryHasNamespace reports whether the registry database contains any document for the
// namespace.
func (s Server) RegistryHasNamespace(ctx context.Context, registry, namespace string) (bool, error) {
	prefix := namespace + "~"
	answer, err := s.get(ctx, registry+"/_all_docs?limit=1&startkey="+url.QueryEscape(`"`+prefix+`"`))
	rows := field[[]object](answer, "rows")
	return len(rows) > 0 && strings.HasPrefix(field[string](rows[0], "id"), prefix), err
}

// Spec describes the user and the databases that a deployment needs in CouchDB.
type Spec struct {
	Sidecar   User
	Registry  string
	Databases []string
}

// Prepare creates the sidecars' user and the databases if they don't exist, and gives the user
// access to the databases.
func (s Server) Prepare(ctx context.Context, w Spec) (Access, error) {
	// A freshly installed CouchDB may not have a _users database yet.
	if _, err := s.create(ctx, "_users"); err != nil {
		return Access{}, err
	}
	a, err := s.prepareUser(ctx, w)
	if err != nil {
		return a, err
	}
	// Create the registry along with the workers' databases. The sidecars can't create it
	// themselves, because their user isn't an administrator.
	for _, name := range append([]string{w.Registry}, w.Databases...) {
		if err := s.prepareDatabase(ctx, name, w, a); err != nil {
			return a, err
		}
	}
	return a, nil
}

// Access records whether the sidecars' user is a member of its databases by role or by name.
type Access struct {
	byRole bool
	// otherRoleUsers lists the other CouchDB users that have the role fencerider.
	otherRoleUsers []string
}

// roleHolders returns up to 25 users that have the role fencerider. The query scans every user and
// is abandoned after 20 s, in which case isFinished is false.
func (s Server) roleHolders(ctx context.Context) (names []string, isFinished bool, err error) {
	const searchTime = 20 * time.Second
	limited, cancel := context.WithTimeout(ctx, searchTime)
	defer cancel()
	query := object{"selector": []byte(`{"roles":{"$elemMatch":{"$eq":"` + sidecarRole + `"}}}`), "fields": []byte(`["name"]`), "limit": []byte("25")}
	answer, _, err := s.send(limited, s.Admin, http.MethodPost, "_users/_find", query, http.StatusNotFound)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		s.Log.Printf("warning: the search for other users with the role %s timed out after %.0f s; "+
			"any users that share this role can write to each other's databases",
			sidecarRole, searchTime.Seconds())
		return nil, false, nil
	}
	for _, user := range field[[]object](answer, "docs") {
		names = append(names, field[string](user, "name"))
	}
	return names, true, err
}

// expectsRole reports whether a database lists the role fencerider as a member, or contains the
// design document whose validation function requires that role.
func (s Server) expectsRole(ctx context.Context, name string) (bool, error) {
	design, designErr := s.get(ctx, name+writersPath)
	security, err := s.get(ctx, name+"/_security")
	admitsRole := slices.Contains(field[[]string](field[object](security, "members"), "roles"), sidecarRole)
	return len(design) > 0 || admitsRole, cmp.Or(designErr, err)
}

// prepareUser decides whether the sidecars' user should have the role fencerider. It then creates
// the user, or adds the role to an existing user that needs it.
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
		change = "created without the role " + sidecarRole + ", because that role would give it access to another deployment's databases"
	} else if addMissing(account, "roles", sidecarRole); len(a.otherRoleUsers) > 0 {
		change += fmt.Sprintf(", which one of its databases requires; the role also gives it access to the databases of %s",
			quoted(a.otherRoleUsers))
	}
	return a, s.Log.Apply(func() error { return s.put(ctx, userPath(u.Name), account) }, "user %s: %s", u.Name, change)
}
