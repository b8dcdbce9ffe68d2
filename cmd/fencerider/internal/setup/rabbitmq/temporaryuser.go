package rabbitmq

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	temporaryPrefix = "fencerider-letters-"
	// temporaryTimeLayout is the layout of the time in a user's name. Such names sort by age.
	temporaryTimeLayout = "20060102T150405Z"
	// temporaryName matches the names that [Ctl.CreateUser] chooses, and no name of a person.
	temporaryName = `^` + temporaryPrefix + `[0-9]{8}T[0-9]{6}Z-[A-Z2-7]{8}$`
	// abandonedAfter is the age at which a user is assumed to belong to a killed command. Deleting
	// a user closes its connections, so the age must exceed the duration of any resend.
	abandonedAfter = 24 * time.Hour
	// gracePeriod is how long the creation or deletion of a user may continue after an interruption.
	gracePeriod = 30 * time.Second
)

// The steps for a temporary user. createStep announces itself before its first change, so that a
// failed call shows whether the user may exist.
const (
	createStep = `[Name, Hash, Pattern, Oldest] = [%s],
Say([[creating, Name]]),
[catch rabbit_auth_backend_internal:delete_user(Old, Actor) || U <- rabbit_auth_backend_internal:list_users(),
  Old <- [Get(user, U)], Old < Oldest, re:run(Old, Pattern) =/= nomatch],
rabbit_auth_backend_internal:put_user(#{name => Name, password_hash => Hash, tags => <<"impersonator">>,
  hashing_algorithm => <<"rabbit_password_hashing_sha256">>}, Actor)`

	// permitStep adds the exchanges that lead to the job queues to Write. Each byte of their names is
	// written as a hexadecimal escape; 92 is a backslash, and 36 a dollar sign.
	permitStep = upstreamFun + `[Name, Configure, Write, Read | Jobs] = %s,
Further = [["|^", [io_lib:format("~cx~2.16.0b", [92, C]) || <<C>> <= X], 36] || X <- Upstream(Jobs)],
ok = rabbit_auth_backend_internal:set_permissions(Name, VHost, Configure, iolist_to_binary([Write, Further]), Read, Actor)`

	deleteStep = `[rabbit_auth_backend_internal:delete_user(Get(user, U), Actor) ||
  U <- rabbit_auth_backend_internal:list_users(), Get(user, U) =:= %s]`
)

// TemporaryUser is a RabbitMQ user that exists for the duration of one command. It lets an operator
// who has only rabbitmqctl move dead-lettered messages over AMQP.
//
// The password never leaves this process except in the AMQP login; rabbitmqctl receives a salted
// hash. A user that a killed command leaves behind therefore gives nobody access.
type TemporaryUser struct {
	Name, Password string
	source         *ctlSource
	routes         []QueuePair
}

// CreateUser creates a user that may scan and resend the messages of some routes, and reads the
// facts about these routes in the same call. It also deletes abandoned temporary users. After a
// success, the caller must call [TemporaryUser.Delete].
func (c Ctl) CreateUser(ctx context.Context, vhost string, routes ...QueuePair) (*TemporaryUser, *Facts, error) {
	return c.createUser(ctx, time.Now(), vhost, routes)
}

func (c Ctl) createUser(ctx context.Context, now time.Time, vhost string, routes []QueuePair) (*TemporaryUser, *Facts, error) {
	nameAt := func(t time.Time) string { return temporaryPrefix + t.UTC().Format(temporaryTimeLayout) }
	u := &TemporaryUser{
		Name: nameAt(now) + "-" + rand.Text()[:8], Password: rand.Text() + rand.Text(),
		source: c.newSource(vhost, routes), routes: slices.Clone(routes),
	}
	u.source.query.readsUpstream = true
	create := fmt.Sprintf(createStep, erlangBinaries(u.Name, saltedHash(u.Password), temporaryName, nameAt(now.Add(-abandonedAfter))))

	// A call that is cut short could create the user after the attempt to delete it.
	steady, cancel := withGrace(ctx)
	defer cancel()
	rows, err := u.source.load(steady, create, u.permitStep(routes))
	if ctx.Err() != nil {
		err = errInterrupted
	}
	if err == nil {
		return u, &Facts{vhost: vhost, source: u.source}, nil
	}
	if mayExist := len(rows) > 0 || ctx.Err() != nil; mayExist {
		err = errors.Join(err, u.Delete(ctx))
	}
	return nil, nil, err
}

// saltedHash returns a password in the form of rabbit_password_hashing_sha256.
func saltedHash(password string) string {
	salt := make([]byte, 4)
	_, _ = rand.Read(salt) // it never fails
	sum := sha256.Sum256(slices.Concat(salt, []byte(password)))
	return base64.StdEncoding.EncodeToString(slices.Concat(salt, sum[:]))
}

// ResendExchangePrefix begins the names of the exchanges that a temporary user may create, so that
// it can resend a job with its original routing key.
const ResendExchangePrefix = "fencerider.resend."

// permitStep grants what a scan or a resend of the routes needs, and nothing else.
func (u *TemporaryUser) permitStep(routes []QueuePair) string {
	var configure, read, jobs []string
	write := []string{"amq.default"}
	for _, r := range routes {
		configure = append(configure, r.Queue, r.dead(), r.dead()+".lock")
		write = append(write, r.Queue) // to bind it
		read = append(read, r.dead())
		jobs = append(jobs, r.Queue)
	}
	fixed := []string{u.Name, permissionFor(configure), permissionFor(write), permissionFor(read)}
	return fmt.Sprintf(permitStep, erlangList(append(fixed, jobs...)))
}

// permissionFor returns a pattern that matches some names, and those with [ResendExchangePrefix].
func permissionFor(names []string) string {
	alternatives := []string{regexp.QuoteMeta(ResendExchangePrefix) + ".*"}
	for _, name := range names {
		alternatives = append(alternatives, regexp.QuoteMeta(name))
	}
	return "^(" + strings.Join(alternatives, "|") + ")$"
}

// Permit extends the user's permissions, and the facts that [Ctl.CreateUser] has returned, to
// further routes. It makes no call if the user already has them.
func (u *TemporaryUser) Permit(ctx context.Context, routes ...QueuePair) error {
	all := slices.Clone(u.routes)
	for _, r := range routes {
		if !slices.ContainsFunc(all, func(old QueuePair) bool { return old.Queue == r.Queue && old.dead() == r.dead() }) {
			all = append(all, r)
		}
	}
	if len(all) == len(u.routes) {
		return nil
	}
	u.source.include(all)
	if _, err := u.source.load(ctx, u.permitStep(all)); err != nil {
		return err
	}
	u.routes = all
	return nil
}

// Delete deletes the user, which closes its connections. It also works after ctx has ended.
func (u *TemporaryUser) Delete(ctx context.Context) error {
	steady, cancel := withGrace(ctx)
	defer cancel()
	remove := func() error {
		return withReplyTimeout(steady, func(ctx context.Context) error {
			_, err := u.source.ctl.call(ctx, u.source.vhost, fmt.Sprintf(deleteStep, erlangBinaries(u.Name)))
			return err
		})
	}
	wasInterrupted := ctx.Err() != nil
	err := remove()
	if err != nil && !wasInterrupted && ctx.Err() != nil {
		err = remove() // Ctrl-C also reaches the rabbitmqctl that is running at that moment
	}
	if err != nil {
		return fmt.Errorf("the temporary RabbitMQ user %s may still exist. Nobody knows its password; "+
			"remove it with `rabbitmqctl delete_user %[1]s`, or a later command does so after 24 hours: %w", u.Name, err)
	}
	return nil
}

// withGrace returns a context that ends [gracePeriod] after ctx.
func withGrace(ctx context.Context) (context.Context, context.CancelFunc) {
	steady, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(gracePeriod):
			cancel()
		case <-steady.Done():
		}
	})
	return steady, func() { stop(); cancel() }
}
