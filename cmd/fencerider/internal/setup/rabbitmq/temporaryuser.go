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

	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	temporaryPrefix = "fencerider-letters-"
	// temporaryTimeLayout formats the creation time in a temporary user's name, so that the names
	// sort chronologically.
	temporaryTimeLayout = "20060102T150405Z"
	// temporaryName matches the user names that [Ctl.CreateUser] generates. It is strict so that
	// cleanup never deletes a real user.
	temporaryName = `^` + temporaryPrefix + `[0-9]{8}T[0-9]{6}Z-[A-Z2-7]{8}$`
	// abandonedAfter is the age at which a temporary user is assumed to be left over from a killed
	// command, and is deleted. Deleting a user closes its connections, so this must be longer than
	// any resend takes.
	abandonedAfter = 24 * time.Hour
	// gracePeriod is how long the creation or deletion of a temporary user may continue after the
	// command is interrupted.
	gracePeriod = 30 * time.Second
)

// Erlang steps that create, authorize and delete a temporary user. createStep prints a row before
// its first change, so that the caller of a failed call can tell whether the user may exist.
const (
	createStep = `[Name, Hash, Pattern, Oldest] = [%s],
Say([[creating, Name]]),
[catch rabbit_auth_backend_internal:delete_user(Old, Actor) || U <- rabbit_auth_backend_internal:list_users(),
  Old <- [Get(user, U)], Old < Oldest, re:run(Old, Pattern) =/= nomatch],
rabbit_auth_backend_internal:put_user(#{name => Name, password_hash => Hash, tags => <<"impersonator">>,
  hashing_algorithm => <<"rabbit_password_hashing_sha256">>}, Actor)`

	// permitStep sets a temporary user's permissions, and extends the write permission to the job
	// queues, which binding them requires, and to every exchange that routes to them. The numbers 92
	// and 36 stand for a backslash and a dollar sign, which a shell would interpret.
	//
	// If the names don't fit in one pattern, the user may write to the whole virtual host. The user
	// can publish to every queue through the default exchange in any case.
	permitStep = upstreamFun + `[Name, Configure, Write, Read | Jobs] = %s,
Quote = fun(C) when C < 33; C > 126 -> io_lib:format("~cx~2.16.0b", [92, C]);
  (C) -> [[92 || lists:member(C, [36, 92 | "^.|?*+()[]{}"])], C] end,
Further = [[Quote(C) || <<C>> <= X] || X <- lists:usort(Jobs ++ Upstream(Jobs))],
Exact = iolist_to_binary([Write, [["|^(", lists:join("|", Further), ")", 36] || Further =/= []]]),
Granted = if byte_size(Exact) > %d -> <<".*">>; true -> Exact end,
ok = rabbit_auth_backend_internal:set_permissions(Name, VHost, Configure, Granted, Read, Actor)`

	deleteStep = `[rabbit_auth_backend_internal:delete_user(Get(user, U), Actor) ||
  U <- rabbit_auth_backend_internal:list_users(), Get(user, U) =:= %s]`
)

// TemporaryUser is a RabbitMQ user that exists for the duration of one command. It lets an operator
// who has only rabbitmqctl move dead-lettered messages over AMQP.
//
// The password leaves this process only in the AMQP login, and rabbitmqctl receives a salted hash.
// If the command is killed before it deletes the user, nobody can log in as that user.
type TemporaryUser struct {
	Name, Password string
	source         *ctlSource
	routes         []QueuePair
	// resends is set if the user may publish to the exchanges that route to the job queues.
	resends bool
}

// CreateUser creates a temporary user that can scan and resend the dead-lettered messages of the
// given queue pairs. The same rabbitmqctl call loads the [Facts] for those queues and deletes
// abandoned temporary users. On success, the caller must call [TemporaryUser.Delete].
func (c Ctl) CreateUser(ctx context.Context, vhost string, routes ...QueuePair) (*TemporaryUser, *Facts, error) {
	return c.createUser(ctx, time.Now(), vhost, routes, true)
}

// CreateScanUser is like [Ctl.CreateUser], for a command that resends nothing. It doesn't read the
// bindings that lead to the job queues, which is slow if there are many.
func (c Ctl) CreateScanUser(ctx context.Context, vhost string, routes ...QueuePair) (*TemporaryUser, *Facts, error) {
	return c.createUser(ctx, time.Now(), vhost, routes, false)
}

func (c Ctl) createUser(ctx context.Context, now time.Time, vhost string, routes []QueuePair, resends bool) (*TemporaryUser, *Facts, error) {
	nameAt := func(t time.Time) string { return temporaryPrefix + t.UTC().Format(temporaryTimeLayout) }
	u := &TemporaryUser{
		Name: nameAt(now) + "-" + rand.Text()[:8], Password: rand.Text() + rand.Text(),
		source: c.newSource(vhost, routes), routes: slices.Clone(routes), resends: resends,
	}
	u.source.query.readsUpstream = resends
	create := fmt.Sprintf(createStep, erlangBinaries(u.Name, saltedHash(u.Password), temporaryName, nameAt(now.Add(-abandonedAfter))))

	// Let the call finish even if ctx is cancelled. If it were aborted, the broker might still
	// create the user after the cleanup below has tried to delete it.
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

// saltedHash hashes a password in the format of RabbitMQ's rabbit_password_hashing_sha256.
func saltedHash(password string) string {
	salt := make([]byte, 4)
	_, _ = rand.Read(salt) // crypto/rand.Read never fails
	sum := sha256.Sum256(slices.Concat(salt, []byte(password)))
	return base64.StdEncoding.EncodeToString(slices.Concat(salt, sum[:]))
}

// permitStep returns the Erlang step that grants the user only the permissions needed to scan and
// resend the messages of the given queue pairs. If the names don't fit in a pattern, it uses
// wildcards, which is acceptable because only this process can log in as the user.
func (u *TemporaryUser) permitStep(routes []QueuePair) string {
	usual, customJobs, customDead := groupNames(routes)
	dead := regexp.QuoteMeta(DeadQueue(""))
	configure := firstThatFits(permissionFor(anyOf(usual, `(`+dead+`(\.lock)?)?`), anyOf(customJobs, ""), anyOf(customDead, `(\.lock)?`)))
	read := firstThatFits(permissionFor(anyOf(usual, dead), anyOf(customDead, "")), permissionFor("|.*"+dead, anyOf(customDead, "")))
	values := []string{u.Name, configure, permissionFor(`|amq\.default`), read}
	if u.resends {
		values = slices.Concat(values, usual, customJobs)
	}
	return fmt.Sprintf(permitStep, erlangList(values), maxPatternBytes)
}

// firstThatFits returns the first of the patterns that every RabbitMQ version accepts, or else a
// pattern that matches all names.
func firstThatFits(patterns ...string) string {
	fitting, _ := find(append(patterns, ".*"), func(pattern string) bool { return len(pattern) <= maxPatternBytes })
	return fitting
}

// groupNames returns the job queues whose dead-letter queue is QUEUE.dead, the other job queues,
// and the dead-letter queues of those other job queues.
func groupNames(routes []QueuePair) (usual, customJobs, customDead []string) {
	for _, r := range routes {
		if r.dead() == DeadQueue(r.Queue) {
			usual = appendMissing(usual, r.Queue)
		} else {
			customJobs, customDead = appendMissing(customJobs, r.Queue), appendMissing(customDead, r.Dead)
		}
	}
	return usual, customJobs, customDead
}

// anyOf returns an alternative for [permissionFor], with its leading "|", that matches each of the
// names followed by the pattern suffix. It returns "" if there are no names.
func anyOf(names []string, suffix string) string {
	if len(names) == 0 {
		return ""
	}
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = regexp.QuoteMeta(name)
	}
	return "|(" + strings.Join(quoted, "|") + ")" + suffix
}

// permissionFor returns a permission pattern that matches exactly the given alternatives, plus any
// name that starts with [wire.ResendExchangePrefix].
func permissionFor(alternatives ...string) string {
	return "^(" + regexp.QuoteMeta(wire.ResendExchangePrefix) + ".*" + strings.Join(alternatives, "") + ")$"
}

// Permit grants the user access to additional queue pairs, and adds them to the [Facts] that
// [Ctl.CreateUser] returned. It doesn't call rabbitmqctl if the user already has access to all of
// them.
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

// Delete deletes the temporary user, which also closes its connections. It works even if ctx is
// already cancelled.
func (u *TemporaryUser) Delete(ctx context.Context) error {
	steady, cancel := withGrace(ctx)
	defer cancel()
	remove := func() error {
		return withReplyTimeout(steady, func(ctx context.Context) error {
			_, err := u.source.ctl.call(ctx, u.source.vhost, fmt.Sprintf(deleteStep, erlangBinaries(u.Name)))
			return err
		})
	}
	err := remove()
	// Retry, because Ctrl-C or a hangup also kills the rabbitmqctl that was running. A closing terminal
	// can send two hangups, and a login manager can add SIGTERM.
	for retries := 3; retries > 0 && err != nil && ctx.Err() != nil; retries-- {
		err = remove()
	}
	if err != nil {
		return fmt.Errorf("the temporary RabbitMQ user %s may still exist. Nobody knows its password; "+
			"delete it with `rabbitmqctl delete_user %[1]s`, or a later command will delete it after 24 hours: %w", u.Name, err)
	}
	return nil
}

// withGrace returns a context that is cancelled [gracePeriod] after ctx is done.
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
