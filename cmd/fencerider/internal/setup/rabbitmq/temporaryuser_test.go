package rabbitmq

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"os"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// as logs in as a user, and returns the error of the login or of an action.
func (b *realBroker) as(u *TemporaryUser, action func(*amqp091.Channel) error) error {
	at := *b.url
	at.User = url.UserPassword(u.Name, u.Password)
	conn, err := amqp091.Dial(at.String())
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	ch, err := conn.Channel()
	require.NoError(b.t, err)
	return action(ch)
}

func reads(queue string) func(*amqp091.Channel) error {
	return func(ch *amqp091.Channel) error {
		_, _, err := ch.Get(queue, false)
		return err
	}
}

func (b *realBroker) users() (names []string) {
	b.t.Helper()
	for _, r := range b.eval(`Say([[user, Get(user, U)] || U <- rabbit_auth_backend_internal:list_users()])`) {
		names = append(names, r.field(0))
	}
	return names
}

func TestTemporaryUserMayUseOnlyItsQueuesUntilItIsDeleted(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	own := b.queue + ".own"
	b.declare(b.queue, amqp091.Table{"x-dead-letter-exchange": "amq.direct", "x-dead-letter-routing-key": own})
	b.declare(own, nil)
	require.NoError(t, b.QueueBind(own, own, "amq.direct", false, nil))
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()

	u, facts, err := b.control.CreateUser(ctx, "/", QueuePair{Queue: b.queue})
	require.NoError(t, err)
	found, err := facts.FindDeadQueue(ctx, b.queue)
	require.NoError(t, err)
	require.NoError(t, u.Permit(ctx, QueuePair{Queue: b.queue, Dead: b.dead}))

	assert.Equal(t, DeadQueueChoice{Queue: b.queue, Name: own, IsCustom: true}, found)
	assert.Equal(t, 1, b.callCount())
	assert.ErrorContains(t, b.as(u, reads(own)), "ACCESS_REFUSED")

	require.NoError(t, u.Permit(ctx, QueuePair{Queue: b.queue, Dead: own}))

	assert.NoError(t, b.as(u, reads(own)))
	assert.ErrorContains(t, b.as(u, reads(b.queue)), "ACCESS_REFUSED")
	require.NoError(t, b.as(u, func(ch *amqp091.Channel) error {
		return ch.Publish("", b.queue, false, false, amqp091.Publishing{UserId: "somebody else"})
	}))
	assert.Equal(t, "somebody else", b.take(b.queue).UserId)
	_, err = facts.Count(ctx, own)
	require.NoError(t, err)
	assert.Equal(t, 2, b.callCount())

	interrupt()
	require.NoError(t, u.Delete(ctx))

	assert.ErrorIs(t, b.as(u, reads(own)), amqp091.ErrCredentials)
}

func TestCreateUserDeletesOnlyAbandonedTemporaryUsers(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	// All three users are younger than a day by the real clock, so no other test deletes them.
	now := time.Now().Add(2 * time.Hour)
	create := func(at time.Time) *TemporaryUser {
		u, _, err := b.control.createUser(t.Context(), at, "/", []QueuePair{{Queue: b.queue}}, false)
		require.NoError(t, err)
		return u
	}
	person := temporaryPrefix + "1" + rand.Text()
	b.eval(fmt.Sprintf(`rabbit_auth_backend_internal:add_user(%s, Actor)`, erlangBinaries(person, rand.Text())))
	abandoned, running := create(now.Add(-25*time.Hour)), create(now.Add(-23*time.Hour))

	latest := create(now)

	users := b.users()
	assert.Subset(t, users, []string{person, running.Name, latest.Name})
	assert.NotContains(t, users, abandoned.Name)
	var steps []string
	for _, name := range []string{person, abandoned.Name, running.Name, latest.Name} {
		steps = append(steps, fmt.Sprintf(deleteStep, erlangBinaries(name)))
	}
	b.eval(steps...)
}

func TestCreateUserLeavesNoUserIfItsCallFails(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	dir := t.TempDir()
	// The first call reaches the broker and then fails, as when ssh loses its connection.
	script := fmt.Sprintf(`[ ! -e %[1]s/said ] || exec %[2]s "$@"; %[2]s "$@" | sed -n 1p | tee %[1]s/said; exit 255`, dir, b.control.Line)
	require.NoError(t, os.WriteFile(dir+"/ctl", []byte(script), 0o600))

	_, _, err := Ctl{Line: "sh " + dir + "/ctl", Environ: os.Environ()}.CreateUser(t.Context(), "/", QueuePair{Queue: b.queue})

	require.ErrorIs(t, err, ErrCtlUnavailable)
	said, err := os.ReadFile(dir + "/said")
	require.NoError(t, err)
	creating, _ := parseRow(string(said))
	require.Regexp(t, temporaryName, creating.field(0))
	assert.NotContains(t, b.users(), creating.field(0))
}

func TestTemporaryUserIsDeletedDespiteTwoHangups(t *testing.T) {
	t.Parallel()
	b, dir := newRealBroker(t), t.TempDir()
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	u, _, err := b.control.CreateUser(ctx, "/", QueuePair{Queue: b.queue})
	require.NoError(t, err)
	script := fmt.Sprintf(`mkdir %[1]s/1 || mkdir %[1]s/2 || exec %[2]s "$@"; kill -HUP $$; exit 129`, dir, b.control.Line)
	require.NoError(t, os.WriteFile(dir+"/ctl", []byte(script), 0o600))
	u.source.ctl = Ctl{Line: "sh " + dir + "/ctl", Environ: os.Environ()}
	interrupt()

	require.NoError(t, u.Delete(ctx))

	assert.NotContains(t, b.users(), u.Name)
}

func TestTemporaryUserThatCannotBeDeletedIsNamed(t *testing.T) {
	u := &TemporaryUser{Name: "fencerider-letters-x", Password: "hidden", source: Ctl{Line: "false"}.newSource("/", nil)}

	err := u.Delete(t.Context())

	require.ErrorContains(t, err, "rabbitmqctl delete_user fencerider-letters-x")
	assert.NotContains(t, err.Error(), "hidden")
}

// permissionsOf returns a user's patterns for configure, write and read.
func (b *realBroker) permissionsOf(user string) []string {
	b.t.Helper()
	return b.eval(fmt.Sprintf(`Say([[permission, Get(configure, P), Get(write, P), Get(read, P)] ||
	  P <- rabbit_auth_backend_internal:list_user_permissions(%s)])`, erlangBinaries(user)))[0].fields
}

func TestPatternsOfATemporaryUserFitRabbitMQsLimit(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	b.declare(b.queue, nil)
	b.declare(b.dead, nil)
	var exchange string
	for i := range 8 {
		exchange = fmt.Sprint(b.queue, ".Acme.Shop.Contracts:Order", i)
		require.NoError(t, b.ExchangeDeclare(exchange, "fanout", false, true, false, false, nil))
		require.NoError(t, b.QueueBind(b.queue, "", exchange, false, nil))
	}
	publishes := func(exchange string) func(*amqp091.Channel) error {
		return func(ch *amqp091.Channel) error {
			return errors.Join(ch.Tx(), ch.Publish(exchange, "", false, false, amqp091.Publishing{}), ch.TxCommit())
		}
	}
	u, _, err := b.control.CreateUser(t.Context(), "/", QueuePair{Queue: b.queue})
	require.NoError(t, err)
	defer func() { assert.NoError(t, u.Delete(t.Context())) }()
	assertFits := func() {
		for _, pattern := range b.permissionsOf(u.Name) {
			assert.LessOrEqual(t, len(pattern), 1024)
		}
		assert.NoError(t, b.as(u, publishes(exchange)))
		assert.NoError(t, b.as(u, reads(b.dead)))
		assert.ErrorContains(t, b.as(u, reads(b.queue)), "ACCESS_REFUSED")
	}

	assertFits()
	assert.Error(t, b.as(u, publishes("amq.fanout")), "an exchange that doesn't route to the queue")

	var more []QueuePair
	for range 50 {
		more = append(more, QueuePair{Queue: rand.Text()})
	}
	require.NoError(t, u.Permit(t.Context(), more...))

	assertFits()
}
