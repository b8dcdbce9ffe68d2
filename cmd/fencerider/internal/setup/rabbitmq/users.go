package rabbitmq

import (
	"encoding/json"
	"slices"
	"strings"
)

// User holds the credentials of a RabbitMQ user, and the permission patterns to grant in addition
// to any that the user already has.
type User struct {
	Name, Password         string
	configure, write, read string
}

// Access describes the exchanges and queues that the workers use, as regular expressions.
type Access struct {
	Exchanges, Queues string
	// Celery also grants access to Celery's internal exchanges and queues.
	Celery bool
}

// presenceQueuePattern matches the sidecars' presence queues. RabbitMQ deletes a presence queue
// with its connection, which tells other sidecars that the connection is closed.
const presenceQueuePattern = `fencerider\..*`

// Worker returns u with all the permissions that the workers need. The patterns are identical to
// those that deploy/rabbitmq/setup.sh writes, so running both doesn't add them twice.
func (a Access) Worker(u User) User {
	published, declared := a.Exchanges, "|"+a.Exchanges+"|"+a.Queues
	if a.Celery {
		// Celery publishes retry messages and chained tasks through the default exchange.
		published += `|amq\.default|celery_delayed_[0-9]+`
		declared += `|(.*\.)?celery\.pidbox|celeryev(\..*)?|celery_delayed_([0-9]+|delivery)`
	}
	// Declaring and binding needs all three permissions: configure to declare, write on the bound
	// queue, and read on the exchange.
	u.configure, u.write, u.read = presenceQueuePattern+declared, published+declared, presenceQueuePattern+"|"+a.Queues+declared
	return u
}

// addUsers plans the creation of missing users and permissions. It never changes an existing user's
// password.
func (p *plan) addUsers(users []User) {
	for _, u := range users {
		if !slices.ContainsFunc(p.existing.Users, func(a account) bool { return a.Name == u.Name }) {
			p.logUserCreated(u.Name)
			p.added.Users = append(p.added.Users, account{Name: u.Name, Password: u.Password, Tags: json.RawMessage("[]")})
		}
		p.grantPermissions(u)
	}
}

func (p *plan) logUserCreated(user string) { p.logf("user %s: created", user) }

func (p *plan) grantPermissions(u User) {
	old, _ := find(p.existing.Permissions, func(m permission) bool { return m.User == u.Name && m.VHost == p.vhost })
	isChanged := false
	widen := func(verb, present, names string) string {
		wanted := "^(" + names + ")$"
		if present == ".*" || strings.Contains("|"+present+"|", "|"+wanted+"|") {
			return present
		}
		isChanged = true
		if present == "" {
			p.logf("user %s: may %s %s in %s", u.Name, verb, wanted, p.vhost)
			return wanted
		}
		p.logf("user %s: may %s %s in %s, besides %s", u.Name, verb, wanted, p.vhost, present)
		return present + "|" + wanted
	}
	next := permission{u.Name, p.vhost, widen("configure", old.Configure, u.configure), widen("write", old.Write, u.write), widen("read", old.Read, u.read)}
	if isChanged {
		p.added.Permissions = append(p.added.Permissions, next)
	} else {
		p.logf("user %s: permissions unchanged", u.Name)
	}
}

// usersWithWiderAccess returns other deployments' sidecar users that can publish to an exchange
// that the given user can't. It compares the alternatives in their write patterns as strings,
// without evaluating them.
func (p *plan) usersWithWiderAccess(user string) (wider []string) {
	planned := slices.Concat(p.added.Permissions, p.existing.Permissions)
	for _, other := range p.existing.Permissions {
		if other.User == user || !strings.Contains(other.Configure, presenceQueuePattern) {
			continue
		}
		own, _ := find(planned, func(m permission) bool { return m.User == user && m.VHost == other.VHost })
		isLacking := func(part string) bool { return !slices.Contains(alternatives(own.Write), part) }
		if own.Write != ".*" && slices.ContainsFunc(alternatives(other.Write), isLacking) {
			wider = append(wider, other.User)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(wider)))
}

// alternatives splits a permission pattern of the form "^(a|b)$|^(c)$", as written by
// grantPermissions, into its alternatives a, b and c.
func alternatives(pattern string) []string {
	parts := strings.Split(pattern, "|")
	for i, part := range parts {
		parts[i] = strings.TrimSuffix(strings.TrimPrefix(part, "^("), ")$")
	}
	return parts
}
