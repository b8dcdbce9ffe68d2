package rabbitmq

import (
	"encoding/json"
	"slices"
	"strings"
)

// User is a login with the patterns that it may use, besides those that it has.
type User struct {
	Name, Password         string
	configure, write, read string
}

// Access has the regular expressions of what workers use.
type Access struct {
	Exchanges, Queues string
	// Celery adds that framework's own exchanges and queues.
	Celery bool
}

// presenceQueuePattern matches the queues that show when RabbitMQ has finished with a connection.
const presenceQueuePattern = `fencerider\..*`

// Worker returns a user with all permissions of workers. Its patterns have the text that deploy/rabbitmq/setup.sh
// writes, so that neither adds them a second time.
func (a Access) Worker(u User) User {
	published, declared := a.Exchanges, "|"+a.Exchanges+"|"+a.Queues
	if a.Celery {
		// Celery sends retries and chains through the default exchange.
		published += `|amq\.default|celery_delayed_[0-9]+`
		declared += `|(.*\.)?celery\.pidbox|celeryev(\..*)?|celery_delayed_([0-9]+|delivery)`
	}
	// A binding writes to its queue and reads its exchange, so a declaration needs all three permissions.
	u.configure, u.write, u.read = presenceQueuePattern+declared, published+declared, presenceQueuePattern+"|"+a.Queues+declared
	return u
}

// addUsers adds users and permissions. An existing user keeps its password.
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

// usersWithWiderAccess returns the other sidecars' users that may write to an exchange to which user may not.
// It compares the texts of their permissions.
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

// alternatives splits a permission in the form that permit writes.
func alternatives(pattern string) []string {
	parts := strings.Split(pattern, "|")
	for i, part := range parts {
		parts[i] = strings.TrimSuffix(strings.TrimPrefix(part, "^("), ")$")
	}
	return parts
}
