package rabbitmq

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
)

// User holds the credentials of a RabbitMQ user, and the permission patterns to grant in addition
// to any that the user already has.
type User struct {
	Name, Password         string
	configure, write, read string
	// republish is a further write pattern, with which a sidecar republishes waiting jobs.
	republish string
}

// Access describes the exchanges and queues that the workers use, as regular expressions.
type Access struct {
	Exchanges, Queues string
	// Celery also grants access to Celery's internal exchanges and queues.
	Celery bool
}

// presenceQueuePattern matches the sidecars' presence queues. RabbitMQ deletes a presence queue
// with its connection, which tells other sidecars that the connection is closed. The pattern also
// lets sidecars declare and bind their republish exchanges.
const presenceQueuePattern = `fencerider\..*`

// startAnchor matches a "^" at the start of an alternative, which couldn't match after a prefix.
var startAnchor = regexp.MustCompile(`(^|[|(])\^`)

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
	u.republish = republishGroup + startAnchor.ReplaceAllString(a.Queues, "$1") + ")"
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
		if present == ".*" || strings.Contains("|"+present+"|", "|"+wanted+"|") ||
			withoutRepetitions(present+"|"+wanted) == withoutRepetitions(present) {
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
	next.Write = widen("write", next.Write, u.republish)
	if !isChanged {
		p.logf("user %s: permissions unchanged", u.Name)
		return
	}
	// Shorten a pattern only if necessary, because deploy/rabbitmq/setup.sh recognizes its own
	// patterns by their text.
	for _, pattern := range []*string{&next.Configure, &next.Write, &next.Read} {
		if len(*pattern) > maxPatternBytes {
			*pattern = withoutRepetitions(*pattern)
		}
	}
	if next.isTooLong() {
		p.logf("warning: user %s: %v", u.Name, errPatternTooLong)
	}
	p.added.Permissions = append(p.added.Permissions, next)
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
		mine, theirs := parseGrant(own.Write), parseGrant(other.Write)
		granted := slices.Concat(mine.names, mine.jobQueues, mine.others)
		isLacking := func(part string) bool { return !slices.Contains(granted, part) }
		if own.Write != ".*" && slices.ContainsFunc(slices.Concat(theirs.names, theirs.others), isLacking) {
			wider = append(wider, other.User)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(wider)))
}
