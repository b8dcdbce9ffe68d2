package rabbitmq

import (
	"slices"
	"strings"
)

// User is a login with the patterns that it may use, besides those that it has.
type User struct {
	Name, Password string
	// Impersonator may publish a message that names another user.
	Impersonator           bool
	configure, write, read string
}

// Access has the regular expressions of what workers use.
type Access struct {
	Exchanges, Queues string
	// Configure is what both users may declare, too. It may be empty.
	Configure string
	// Declare lets workers declare and bind Exchanges and Queues. Celery adds that framework's own exchanges and queues.
	Declare, Celery bool
}

// presence matches the queues that show when RabbitMQ has finished with a connection.
const presence = `fencerider\..*`

// Settler returns a user that may publish what workers publish, and consumes no jobs.
func (a Access) Settler(u User) User {
	u.configure, u.write, u.read = presence, a.Exchanges, presence
	if a.Configure != "" {
		u.configure += "|" + a.Configure
	}
	if a.Celery {
		// Celery sends retries and chains through the default exchange.
		u.write += `|amq\.default|celery_delayed_[0-9]+`
	}
	return u
}

// Worker returns a user with all permissions of workers.
func (a Access) Worker(u User) User {
	declared := ""
	if a.Declare || a.Celery {
		declared = "|" + a.Exchanges + "|" + a.Queues
	}
	if a.Celery {
		declared += `|(.*\.)?celery\.pidbox|celeryev(\..*)?|celery_delayed_([0-9]+|delivery)`
	}
	// A binding writes to its queue and reads its exchange, so a declaration needs all three permissions.
	u = a.Settler(u)
	u.configure, u.write, u.read = u.configure+declared, u.write+declared, u.read+"|"+a.Queues+declared
	return u
}

func (p *plan) addUser(u User) {
	const impersonator = "impersonator"
	old, exists := p.have.account(u.Name)
	next := account{Name: u.Name, Password: u.Password, Tags: append(tags{}, old.Tags...), Limits: old.Limits}
	needsPassword, needsTag := !old.hasPassword(u.Password), u.Impersonator && !slices.Contains(old.Tags, impersonator)
	if !exists {
		p.say("user %s: created", u.Name)
	} else if needsPassword {
		p.say("user %s: set the password", u.Name)
	}
	if needsTag {
		next.Tags = append(next.Tags, impersonator)
		p.say("user %s: added the tag %s", u.Name, impersonator)
	}
	if needsPassword || needsTag {
		p.added.Users = append(p.added.Users, next)
	}
}

func (p *plan) permit(u User) {
	old, _ := find(p.have.Permissions, func(m permission) bool { return m.User == u.Name && m.VHost == p.vhost })
	isChanged := false
	widen := func(verb, present, names string) string {
		wanted := "^(" + names + ")$"
		if present == ".*" || strings.Contains("|"+present+"|", "|"+wanted+"|") {
			return present
		}
		isChanged = true
		if present == "" {
			p.say("user %s: may %s %s in %s", u.Name, verb, wanted, p.vhost)
			return wanted
		}
		p.say("user %s: may %s %s in %s, besides %s", u.Name, verb, wanted, p.vhost, present)
		return present + "|" + wanted
	}
	next := permission{u.Name, p.vhost, widen("configure", old.Configure, u.configure), widen("write", old.Write, u.write), widen("read", old.Read, u.read)}
	if isChanged {
		p.added.Permissions = append(p.added.Permissions, next)
	} else {
		p.say("user %s: permissions unchanged", u.Name)
	}
}
