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

// maxSearched bounds the search of UnwritableDatabases, which costs a request for each database.
const maxSearched = 1000

// UnwritableDatabases returns the databases that admit the user of other sidecars, and to which this deployment's user cannot
// write. Such another user has the sidecars' role, or is a member of the registry.
func (s Server) UnwritableDatabases(ctx context.Context, w Spec, a Access) (closed []string, err error) {
	account, accountErr := s.get(ctx, userPath(w.Sidecar.Name))
	registry, registryErr := s.get(ctx, w.Registry+"/_security")
	if err := cmp.Or(accountErr, registryErr); err != nil {
		return nil, err
	}
	roles := field[[]string](account, "roles")
	if a.byRole {
		roles = append(roles, sidecarRole) // a dry run has not added it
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

// containsAny reports whether the names or the roles of a database's members have one of the items.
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
