package rabbitmq

import (
	"context"
	"errors"
	"slices"
	"strings"
)

// errOtherBackend means that a backend such as LDAP or OAuth may grant permissions, which RabbitMQ
// can't list.
var errOtherBackend = errors.New("RabbitMQ may have users that aren't in its internal database")

// permissionsStep is Erlang code that prints the broker's authorization backends, and the write and
// read patterns of each internal user of the virtual host. An entry of auth_backends is either one
// module, or a pair whose second element names the module or modules for authorization.
const permissionsStep = `Say([[backend, Module] || Entry <- application:get_env(rabbit, auth_backends, []),
  Module <- lists:flatten([case Entry of {_, Authorizers} -> Authorizers; _ -> Entry end])] ++
  [[permission, Get(user, P), Get(write, P), Get(read, P)] || P <- rabbit_auth_backend_internal:list_vhost_permissions(VHost)])`

func (s *ctlSource) permissions(ctx context.Context) (all []permission, err error) {
	err = withReplyTimeout(ctx, func(ctx context.Context) error {
		rows, err := s.ctl.call(ctx, s.vhost, permissionsStep)
		for _, r := range rows {
			if r.kind == "permission" {
				all = append(all, permission{User: r.field(0), VHost: s.vhost, Write: r.field(1), Read: r.field(2)})
			} else if r.field(0) != "rabbit_auth_backend_internal" {
				return errOtherBackend
			}
		}
		return err
	})
	return all, err
}

// The management API doesn't show which backends are configured, so this method goes by the enabled
// plugins. A node lists its plugins only while it is running and collecting statistics.
func (s *apiSource) permissions(ctx context.Context) (all []permission, err error) {
	var nodes []struct {
		Plugins []string `json:"enabled_plugins"`
	}
	if err := s.management.read(ctx, &nodes, "nodes"); err != nil {
		return nil, err
	}
	var plugins []string
	for _, node := range nodes {
		plugins = append(plugins, node.Plugins...)
	}
	isBackend := func(plugin string) bool { return strings.Contains(plugin, "auth_backend") }
	if len(plugins) == 0 || slices.ContainsFunc(plugins, isBackend) {
		return nil, errOtherBackend
	}
	err = s.management.read(ctx, &all, "vhosts", s.vhost, "permissions")
	return all, err
}

// CanReplaceDefaultExchange reports whether every user who may consume from queue and publish to
// the default exchange may also publish to exchange. If so, a worker that republishes a job to the
// exchange that delivered it is never refused just because the job arrived through exchange.
//
// It returns false if the permissions can't be read. That is the case if the broker may have other
// users than its internal ones, and with the management API, unless the caller is an administrator.
func (f *Facts) CanReplaceDefaultExchange(ctx context.Context, queue, exchange string) bool {
	all, err := f.source.permissions(ctx)
	isRefused := func(p permission) bool {
		return permits(p.Read, queue, true) && permits(p.Write, "amq.default", true) && !permits(p.Write, exchange, false)
	}
	return err == nil && !slices.ContainsFunc(all, isRefused)
}

// permits reports whether a permission pattern covers a name. It returns inDoubt if it can't
// evaluate the pattern.
func permits(pattern, name string, inDoubt bool) bool {
	if pattern == "" {
		return false // RabbitMQ treats an empty pattern as "^$"
	}
	isMatch, err := Matches(pattern, name)
	if err != nil {
		return inDoubt
	}
	return isMatch
}
