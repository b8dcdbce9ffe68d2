package couchdb

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// maxSearched limits how many databases [Server.UnwritableDatabases] checks, because each database
// costs at least one request.
const maxSearched = 1000

// UnwritableDatabases returns the databases that another deployment's sidecars can access but this
// deployment's user can't write to. A user counts as another deployment's if it has the role
// fencerider or is a member of the registry database.
func (s Server) UnwritableDatabases(ctx context.Context, w Spec, a Access) (closed []string, err error) {
	account, accountErr := s.get(ctx, userPath(w.Sidecar.Name))
	registry, registryErr := s.get(ctx, w.Registry+"/_security")
	if err := cmp.Or(accountErr, registryErr); err != nil {
		return nil, err
	}
	roles := field[[]string](account, "roles")
	if a.byRole {
		roles = append(roles, sidecarRole) // in a dry run, the stored user may not have the role yet
	}
	others := field[[]string](field[object](registry, "members"), "names")
	others = slices.DeleteFunc(others, func(name string) bool { return name == w.Sidecar.Name })
	if len(others)+len(a.otherRoleUsers) == 0 {
		return nil, nil
	}

	names, err := s.databases(ctx)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		if strings.HasPrefix(name, "_") || name == w.Registry || slices.Contains(w.Databases, name) {
			continue
		}
		path := url.PathEscape(name)
		security, err := s.get(ctx, path+"/_security")
		if err != nil {
			return nil, err
		}
		members := field[object](security, "members")
		admitsOthers := containsAny(members, "names", others...) || len(a.otherRoleUsers) > 0 && containsAny(members, "roles", sidecarRole)
		if !admitsOthers {
			continue
		}
		design, err := s.get(ctx, path+writersPath)
		if err != nil {
			return nil, err
		}
		isMember := containsAny(members, "names", w.Sidecar.Name) || containsAny(members, "roles", roles...)
		passesValidation := len(design) == 0 || slices.Contains(roles, sidecarRole) || slices.Contains(roles, workerRole)
		if !isMember || !passesValidation {
			closed = append(closed, name)
		}
	}
	return closed, nil
}

// containsAny reports whether the given list ("names" or "roles") of a database's members contains
// any of the items.
func containsAny(members object, list string, items ...string) bool {
	return slices.ContainsFunc(field[[]string](members, list), func(item string) bool { return slices.Contains(items, item) })
}

func (s Server) databases(ctx context.Context) (names []string, err error) {
	limited, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	if err := s.Admin.DoJSON(limited, http.MethodGet, fmt.Sprint("/_all_dbs?limit=", maxSearched), nil, &names); err != nil {
		return nil, s.Address.Unreachable(ctx, err)
	}
	return names, nil
}
