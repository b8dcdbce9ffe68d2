package couchdb

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"

	shipped "github.com/starintel/fencerider/deploy/couchdb"
)

// create creates a database if it doesn't exist, and reports whether the database is new.
func (s Server) create(ctx context.Context, name string) (isNew bool, err error) {
	if about, err := s.get(ctx, name); err != nil || len(about) > 0 {
		return false, err
	}
	isNew = true
	err = s.Log.Do(func() error {
		_, status, err := s.send(ctx, s.Admin, http.MethodPut, name, nil, http.StatusPreconditionFailed)
		isNew = status == http.StatusOK // false if a concurrent setup created the database first
		return err
	})
	if isNew {
		s.Log.Printf("database %s: created", name)
	}
	return isNew, err
}

// ensureSecurity returns a database's security object. If the database doesn't exist, it is created
// with access restricted to administrators.
func (s Server) ensureSecurity(ctx context.Context, name string) (object, error) {
	isNew, err := s.create(ctx, name)
	if err != nil {
		return nil, err
	}
	if !isNew {
		return s.get(ctx, name+"/_security")
	}
	admins := []byte(`{"names":[],"roles":["_admin"]}`)
	security := object{"admins": admins, "members": admins}
	return security, s.Log.Do(func() error { return s.put(ctx, name+"/_security", security) })
}

func (s Server) prepareDatabase(ctx context.Context, name string, w Spec, a Access) error {
	security, err := s.ensureSecurity(ctx, name)
	if err != nil {
		return err
	}
	members := field[object](security, "members")
	if len(principals(members)) == 0 {
		// A database without members is public. Adding the first member would lock out everyone who
		// uses it now.
		s.Log.Printf("database %s: members unchanged", name)
		s.Log.Printf("database %s: stays open to everybody, whose writes no sidecar checks", name)
		return nil
	}
	design, err := s.get(ctx, name+writersPath)
	if err != nil {
		return err
	}
	others := otherPrincipals(security, w.Sidecar.Name, len(design) > 0)
	list, wanted := "roles", []string{sidecarRole, workerRole}
	switch {
	case !a.byRole:
		list, wanted = "names", []string{w.Sidecar.Name}
	case name == w.Registry:
		wanted = []string{sidecarRole}
	case len(others) == 0:
		// Install the validation function only if the database has no other users, because it would
		// refuse their writes.
		wanted = append(wanted, readerRole)
		if err := s.installWritersValidation(ctx, name, design); err != nil {
			return err
		}
	}
	if added := addMissing(members, list, wanted...); len(added) == 0 {
		s.Log.Printf("database %s: members unchanged", name)
	} else {
		set(security, "members", members)
		write := func() error { return s.put(ctx, name+"/_security", security) }
		err = s.Log.Apply(write, "database %s: added the %s %s to its members", name, list, quoted(added))
	}
	if err == nil && name != w.Registry && len(a.otherRoleUsers) > 0 && slices.Contains(field[[]string](members, "roles"), sidecarRole) {
		s.Log.Printf("database %s: is also accessible to %s through the role %s", name, quoted(a.otherRoleUsers), sidecarRole)
	}
	switch {
	case err != nil, len(others) == 0:
	case len(design) > 0:
		s.Log.Printf("database %s: is accessible to %s, but _design/fencerider-writers refuses their writes unless they have the role %s",
			name, quoted(others), workerRole)
	default:
		s.Log.Printf("database %s: stays open to %s, whose writes no sidecar checks", name, quoted(others))
	}
	return err
}

// otherPrincipals returns the users and roles that have access to a database, but whose writes
// setup's validation function would refuse. hasFunction says whether that function is already
// installed. If it isn't, the result can include the reader role, because readers can then write
// too.
func otherPrincipals(security object, sidecar string, hasFunction bool) (found []string) {
	for _, group := range []object{field[object](security, "members"), field[object](security, "admins")} {
		found = append(found, slices.DeleteFunc(field[[]string](group, "names"), func(name string) bool { return name == sidecar })...)
		found = append(found, slices.DeleteFunc(field[[]string](group, "roles"), func(role string) bool {
			return role == adminRole || role == sidecarRole || role == workerRole || role == readerRole && hasFunction
		})...)
	}
	return slices.Compact(slices.Sorted(slices.Values(found)))
}

// principals returns the user names and roles in the "members" or "admins" section of a security
// object.
func principals(group object) []string {
	return append(field[[]string](group, "names"), field[[]string](group, "roles")...)
}

func quoted(names []string) string { return strings.Trim(fmt.Sprintf("%q", names), "[]") }

const writersPath = "/_design/fencerider-writers"

// writersValidation is the source of the validation function, with whitespace collapsed to single
// spaces because sidecars recognize the function in that form.
var writersValidation = regexp.MustCompile(`\s+`).ReplaceAllString(shipped.Writers, " ")

// installWritersValidation installs the validate_doc_update function that allows only sidecars and
// workers to write to a database.
func (s Server) installWritersValidation(ctx context.Context, name string, design object) error {
	if field[string](design, "validate_doc_update") == writersValidation {
		return nil
	}
	set(design, "language", "javascript")
	set(design, "validate_doc_update", writersValidation)
	return s.Log.Apply(func() error { return s.put(ctx, name+writersPath, design) },
		"database %s: wrote _design/fencerider-writers, so that only the roles fencerider and fencerider-worker can write", name)
}
