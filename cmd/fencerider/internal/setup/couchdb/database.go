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

// create creates a database unless it exists.
func (s Server) create(ctx context.Context, name string) (isNew bool, err error) {
	if about, err := s.get(ctx, name); err != nil || len(about) > 0 {
		return false, err
	}
	isNew = true
	err = s.Log.Do(func() error {
		_, status, err := s.send(ctx, s.Admin, http.MethodPut, name, nil, http.StatusPreconditionFailed)
		isNew = status == http.StatusOK // another setup may have been faster
		return err
	})
	if isNew {
		s.Log.Say("database %s: created", name)
	}
	return isNew, err
}

// security returns who may use a database. It creates a missing database for administrators alone.
func (s Server) security(ctx context.Context, name string) (object, error) {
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

func (s Server) prepareDatabase(ctx context.Context, name string, w Wanted) error {
	security, err := s.security(ctx, name)
	if err != nil {
		return err
	}
	members := field[object](security, "members")
	if len(named(members)) == 0 {
		// The first member would lock everybody else out.
		s.Log.Say("database %s: members unchanged", name)
		s.Log.Say("database %s: stays open to everybody, whose writes no sidecar checks", name)
		return nil
	}
	ours := []string{adminRole, sidecarRole, workerRole, readerRole, w.Sidecar.Name, workerUser}
	others := slices.Concat(named(members), named(field[object](security, "admins")))
	others = slices.DeleteFunc(others, func(n string) bool { return slices.Contains(ours, n) })
	slices.Sort(others)

	roles := []string{sidecarRole, workerRole}
	if name == w.Registry {
		roles = []string{sidecarRole}
	} else if len(others) == 0 {
		// The validation function would refuse the writes of other users.
		roles = append(roles, readerRole)
		if err := s.keepReadersOut(ctx, name); err != nil {
			return err
		}
	}
	if added := addRoles(members, roles...); len(added) == 0 {
		s.Log.Say("database %s: members unchanged", name)
	} else {
		set(security, "members", members)
		write := func() error { return s.put(ctx, name+"/_security", security) }
		err = s.Log.Make(write, "database %s: added the roles %s to its members", name, quoted(added))
	}
	if err == nil && len(others) > 0 {
		s.Log.Say("database %s: stays open to %s, whose writes no sidecar checks", name, quoted(slices.Compact(others)))
	}
	return err
}

// named returns the names and roles of a database's members or admins.
func named(group object) []string {
	return append(field[[]string](group, "names"), field[[]string](group, "roles")...)
}

func quoted(names []string) string { return strings.Trim(fmt.Sprintf("%q", names), "[]") }

// writersOnly has single spaces, since sidecars recognize the function in that form.
var writersOnly = regexp.MustCompile(`\s+`).ReplaceAllString(shipped.Writers, " ")

// keepReadersOut installs the validation function that lets only sidecars and workers write.
func (s Server) keepReadersOut(ctx context.Context, name string) error {
	path := name + "/_design/fencerider-writers"
	design, err := s.get(ctx, path)
	if err != nil || field[string](design, "validate_doc_update") == writersOnly {
		return err
	}
	set(design, "language", "javascript")
	set(design, "validate_doc_update", writersOnly)
	return s.Log.Make(func() error { return s.put(ctx, path, design) },
		"database %s: wrote _design/fencerider-writers, so that only the roles fencerider and fencerider-worker can write", name)
}
