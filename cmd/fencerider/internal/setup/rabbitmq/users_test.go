package rabbitmq

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
	"github.com/starintel/fencerider/rabbit/wire"
)

// newUser returns credentials for a user who is deleted at the end of the test.
func (b *realBroker) newUser() User {
	u := User{Name: rand.Text(), Password: rand.Text()}
	b.t.Cleanup(func() {
		_, err := b.control.call(context.Background(), "/", fmt.Sprintf(deleteStep, erlangBinaries(u.Name)))
		assert.NoError(b.t, err)
	})
	return u
}

func (b *realBroker) setUp(u User) error {
	return Broker{Admin: b.control, Log: change.Log{Out: io.Discard}}.Prepare(b.t.Context(), Spec{VHost: "/", Users: []User{u}})
}

func TestRepeatedSetupLetsSidecarsRepublishOnlyToTheirOwnQueues(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	own, foreign, u := rand.Text(), rand.Text(), b.newUser()
	b.declare(own, nil)
	b.declare(foreign, nil)
	const internal = `fencerider\..*|`
	names := "events|^" + own + "$"
	b.eval(fmt.Sprintf(`rabbit_auth_backend_internal:add_user(%s, Actor), rabbit_auth_backend_internal:set_permissions(%s, Actor)`,
		erlangBinaries(u.Name, u.Password),
		erlangBinaries(u.Name, "/", "^("+internal+names+")$", "^(events|"+names+")$", "^("+internal+"^"+own+"$|"+names+")$")))
	republish := func(queue string) error {
		exchange := wire.RepublishExchangePrefix + queue
		require.NoError(t, b.ExchangeDeclare(exchange, "fanout", true, true, false, false, nil))
		require.NoError(t, b.QueueBind(queue, "", exchange, false, nil))
		return b.as(&TemporaryUser{Name: u.Name, Password: u.Password}, func(ch *amqp091.Channel) error {
			return errors.Join(ch.Tx(), ch.Publish(exchange, "", false, false, amqp091.Publishing{}), ch.TxCommit(),
				ch.ExchangeDeclare(exchange, "fanout", true, true, false, false, nil), ch.QueueBind(queue, "", exchange, false, nil))
		})
	}
	require.Error(t, republish(own))

	err := b.setUp(Access{Exchanges: "events", Queues: "^" + own + "$"}.Worker(u))

	require.NoError(t, err)
	require.NoError(t, republish(own))
	assert.Error(t, republish(foreign))
	b.assertLength(own, 1)
	b.assertLength(foreign, 0)
}

// planPermissions plans a setup, and returns the user's permissions after it and its output.
func planPermissions(present permission, a Access) (permission, string) {
	present.User, present.VHost = "sidecar", "/"
	p := newPlan(&Definitions{Permissions: []permission{present}}, Spec{VHost: "/"})
	p.grantPermissions(a.Worker(User{Name: present.User}))
	return append(p.added.Permissions, present)[0], strings.Join(p.lines, "\n")
}

func TestSetupForOneMoreQueueAtATimeFitsThePatternLimitAndGrantsNothingElse(t *testing.T) {
	granted := permission{Write: `^(old(a|jobs|b)[|(]|\Q|x\E)$|^loose`}
	var queues []string
	for i := range 30 {
		queues = append(queues, fmt.Sprint(`shop\.orders\.region-`, i))
		a := Access{Exchanges: "events", Queues: strings.Join(queues, "|"), Celery: true}

		granted, _ = planPermissions(granted, a)

		for _, pattern := range []string{granted.Configure, granted.Write, granted.Read} {
			require.LessOrEqual(t, len(pattern), 1024)
			require.True(t, permits(pattern, fmt.Sprint("shop.orders.region-", i), false))
		}
		_, said := planPermissions(granted, a)
		require.Equal(t, "user sidecar: permissions unchanged", said)
	}

	for name, want := range map[string]bool{
		"events": true, "amq.default": true, "celery_delayed_delivery": true, "oldjobs(": true, "|x": true, "loosely": true,
		"shop.orders.region-0": true, "fencerider.republish.shop.orders.region-0": true,
		"jobs": false, "x": false, "shop.orders.region-30": false, "fencerider.republish.events": false, "fencerider.republish.": false,
	} {
		assert.Equal(t, want, permits(granted.Write, name, !want), name)
	}
}

func TestPatternWhosePartsDependOnEachOtherIsNeverRearranged(t *testing.T) {
	for _, present := range []string{`^((?i)a|b)$`, `^((a)\2)$`, `^(?!a)(b)$|(?i)c`} {
		granted, _ := planPermissions(permission{Read: present}, Access{Exchanges: "events", Queues: strings.Repeat("q", 600)})

		assert.True(t, strings.HasPrefix(granted.Read, present+"|"), present)
	}
}

func TestPatternThatStaysTooLongIsReportedAndNeverWidened(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	var queues []string
	for range 50 {
		queues = append(queues, rand.Text())
	}
	a := Access{Exchanges: "events", Queues: strings.Join(queues, "|")}

	granted, said := planPermissions(permission{}, a)

	assert.Regexp(t, `warning: .*1,024 bytes`, said)
	assert.False(t, permits(granted.Read, "other", true))

	// Every version refuses this pattern, in the way that recent versions refuse a long one.
	a.Queues += "|(?<"
	u := b.newUser()
	b.eval(fmt.Sprintf(`rabbit_auth_backend_internal:add_user(%s, Actor)`, erlangBinaries(u.Name, u.Password)))
	err := b.setUp(a.Worker(u))

	require.ErrorContains(t, err, "1,024 bytes")
	assert.NotContains(t, err.Error(), "invalid_regexp")
}

func TestPermissionToRepublishMakesNoUserWider(t *testing.T) {
	own, _ := planPermissions(permission{}, Access{Exchanges: "events", Queues: "a|b"})
	var all []permission
	for user, a := range map[string]Access{"same": {Exchanges: "events", Queues: "b|a"}, "wider": {Exchanges: "events|mails", Queues: "a"}} {
		other, _ := planPermissions(permission{}, a)
		other.User = user
		all = append(all, other)
	}

	p := newPlan(&Definitions{Permissions: append(all, own)}, Spec{VHost: "/"})

	assert.Equal(t, []string{"wider"}, p.usersWithWiderAccess(own.User))
}
