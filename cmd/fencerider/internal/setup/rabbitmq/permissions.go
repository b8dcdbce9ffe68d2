package rabbitmq

import (
	"context"
	"slices"
)

// permissionsStep is Erlang code that prints the write and read patterns of each user of the
// virtual host.
const permissionsStep = `Say([[permission, Get(user, P), Get(write, P), Get(read, P)] ||
  P <- rabbit_auth_backend_internal:list_vhost_permissions(VHost)])`

func (s *ctlSource) permissions(ctx context.Context) (all []permission, err error) {
	err = withReplyTimeout(ctx, func(ctx context.Context) error {
		rows, err := s.ctl.call(ctx, s.vhost, permissionsStep)
		for _, r := range rows {
			all = append(all, permission{User: r.field(0), VHost: s.vhost, Write: r.field(1), Read: r.field(2)})
		}
		return err
	})
	return all, err
}

func (s *apiSource) permissions(ctx context.Context) (all []permission, err error) {
	err = s.management.read(ctx, &all, "vhosts", s.vhost, "permissions")
	return all, err
}

// CanReplaceDefaultExchange reports whether every user who may consume from queue and publish to
// the default exchange may also publish to exchange. If so, a worker that republishes a job to the
// exchange that delivered it is never refused just because the job arrived through exchange.
//
// It sees only RabbitMQ's internal users. With the management API, it returns an error unless the
// caller is an administrator.
func (f *Facts) CanReplaceDefaultExchange(ctx context.Context, queue, exchange string) (bool, error) {
	all, err := f.source.permissions(ctx)
	if err != nil {
		return false, err
	}
	isRefused := func(p permission) bool {
		return permits(p.Read, queue, true) && permits(p.Write, "amq.default", true) && !permits(p.Write, exchange, false)
	}
	return !slices.ContainsFunc(all, isRefused), nil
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
