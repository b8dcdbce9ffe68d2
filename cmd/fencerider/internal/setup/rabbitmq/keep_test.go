package rabbitmq

import (
	"crypto/rand"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// keepIn is `dead-letters keep` through rabbitmqctl. It returns the output.
func (b *realBroker) keepIn(vhost string, queues ...string) (string, error) {
	var out strings.Builder
	err := Broker{Admin: b.control, Log: change.Log{Out: &out}}.Prepare(b.t.Context(), Spec{VHost: vhost, JobQueues: queues})
	return out.String(), err
}

func (b *realBroker) keep() string {
	b.t.Helper()
	output, err := b.keepIn("/", b.queue)
	require.NoError(b.t, err, output)
	return output
}

func (b *realBroker) checkForCancel() (DeadQueueChoice, error) {
	return Broker{Admin: b.control, Log: change.Log{Out: b.t.Output()}}.CheckDeadLetters(b.t.Context(), "/", b.queue)
}

// userPolicy returns the step that sets a policy for every queue whose name begins with the
// name of the job queue.
func (b *realBroker) userPolicy(name, priority, definition string) string {
	return fmt.Sprintf(setPolicyStep, erlangList([]string{b.queue + name, "^" + regexp.QuoteMeta(b.queue), definition, priority, "queues"}))
}

func (b *realBroker) operatorPolicy(name, priority, definition string) string {
	return strings.Replace(b.userPolicy(name, priority, definition), "parse_set", "parse_set_op", 1)
}

// newVHost creates a virtual host, for settings that would disturb other tests.
func (b *realBroker) newVHost() string {
	vhost := rand.Text()
	b.eval(fmt.Sprintf("ok = rabbit_vhost:add(%s, Actor)", erlangBinaries(vhost)))
	return vhost
}

func (b *realBroker) deleteVHost(vhost string) {
	b.eval(fmt.Sprintf("rabbit_vhost:delete(%s, Actor)", erlangBinaries(vhost)))
}

func TestKeepCopiesTheUsersPolicyAndIsIdempotent(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	b.eval(b.userPolicy("short", "7", `{"max-length": 1, "overflow": "reject-publish"}`))
	b.declare(b.queue, nil)
	_, err := b.checkForCancel()
	require.ErrorIs(t, err, ErrDeadLettersNotConfigured)
	before := b.callCount()

	assert.Contains(t, b.keep(), `"max-length":1,`)
	assert.NotRegexp(t, "created|set the|bound", b.keep())

	assert.Equal(t, 3, b.callCount()-before, "each run reads the facts, and only the first makes changes")
	for range 3 {
		b.workerRejects("job")
	}
	b.assertLength(b.dead, 3)
	_, err = b.checkForCancel()
	assert.NoError(t, err)
}

func TestKeepCopiesAPolicyThatOnlyRabbitMQCanMatch(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	vhost := b.newVHost()
	defer b.deleteVHost(vhost)
	_, err := b.control.call(t.Context(), vhost,
		fmt.Sprintf(setPolicyStep, erlangList([]string{"matching", `\h"j`, `{"max-length": 11}`, "1", "queues"})),
		fmt.Sprintf(setPolicyStep, erlangList([]string{"other", `^(?|mail|post)`, `{"max-length": 22}`, "2", "queues"})))
	require.NoError(t, err)

	output, err := b.keepIn(vhost, b.queue)

	require.NoError(t, err)
	assert.Contains(t, output, `"max-length":11`)
}

func TestKeepReportsTheChangesBeforeOneThatRabbitMQRefuses(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	vhost := b.newVHost()
	defer b.deleteVHost(vhost)
	_, err := b.control.call(t.Context(), vhost, fmt.Sprintf("ok = rabbit_vhost_limit:parse_set(VHost, %s, Actor)", erlangBinaries(`{"max-queues": 1}`)))
	require.NoError(t, err)

	output, err := b.keepIn(vhost, "a", "b")

	require.ErrorContains(t, err, "RabbitMQ refused the queue b.dead: the virtual host has reached its max-queues limit")
	assert.Contains(t, output, "queue a.dead: created")
	assert.NotRegexp(t, "b.dead: created|exchange", output)
}

func TestKeepWorksThroughDebiansRabbitmqctl(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, "test", "-x", "/usr/sbin/rabbitmqctl")
	b := newRealBroker(t)
	b.control.Environ = append(b.control.Environ, "FENCERIDER_TEST_WRAPPER=1", "LC_ALL=C")
	b.declare(b.queue, nil)

	b.keep()
	b.workerRejects("job")

	assert.Equal(t, "job", string(b.take(b.dead).Body))
}

func TestKeepRepairsAPolicyThatMissesItsQueueAndAMissingBinding(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	b.declare(b.queue, nil)
	isKept := func() {
		b.workerRejects("job")
		require.NoError(t, b.take(b.dead).Ack(false))
	}
	keys := fmt.Sprintf(`{"dead-letter-exchange": %q}`, deadLetterExchange(b.queue))
	for pattern, applyTo := range map[string]string{"^orders&new$": "queues", "^" + regexp.QuoteMeta(b.queue) + "$": "exchanges"} {
		b.eval(fmt.Sprintf(setPolicyStep, erlangList([]string{ourPolicyName(b.queue), pattern, keys, "1", applyTo})))

		b.keep()

		isKept()
	}
	require.NoError(t, b.QueueUnbind(b.dead, "", deadLetterExchange(b.queue), nil))

	assert.Contains(t, b.keep(), "bound to the queue "+b.dead)

	isKept()
}

func TestKeepCopiesOnlyTheKeysThatRabbitMQStillAccepts(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	b.declare(b.queue, nil)
	// An upgrade, or the removal of a plugin, leaves a policy that the broker would refuse today.
	store := `[Name, Pattern] = %s,
Policy = [{<<"pattern">>, Pattern}, {<<"priority">>, 0}, {<<"apply-to">>, <<"queues">>}, {<<"definition">>,
  [{<<"ha-mode">>, <<"exactly">>}, {<<"ha-params">>, 1}, {<<"of-a-plugin">>, 1}, {<<"max-length">>, 7}]}],
case code:which(rabbit_db_rtparams) of
  non_existing -> mnesia:dirty_write(rabbit_runtime_parameters, {runtime_parameters, {VHost, <<"policy">>, Name}, Policy});
  _ -> rabbit_db_rtparams:set(VHost, <<"policy">>, Name, Policy)
end`
	b.eval(fmt.Sprintf(store, erlangList([]string{b.queue, "^" + regexp.QuoteMeta(b.queue)})))

	output := b.keep()

	assert.Contains(t, output, `"max-length":7`)
	assert.Contains(t, output, "leaves out of-a-plugin")
	assert.Equal(t, b.version < "4", strings.Contains(output, `"ha-params"`), output)
	assert.Equal(t, b.version >= "4", strings.Contains(output, "leaves out ha-mode"), output)
	_, err := b.checkForCancel()
	assert.NoError(t, err)
}

// RabbitMQ skips a policy with a delivery limit for a classic queue, and applies the next one.
func TestKeepWarnsOfAnOperatorPolicyThatRemovesMessages(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	warning := "warning: the message-ttl of the operator policy " + b.queue + "-ttl"
	b.eval(b.operatorPolicy("-ttl", "0", `{"message-ttl": 3000}`))

	assert.Contains(t, b.keep(), warning)

	_, err := b.QueueDelete(b.dead, false, false, false)
	require.NoError(t, err)
	b.declare(b.dead, nil)
	b.eval(b.operatorPolicy("-limit", "1", `{"delivery-limit": 5}`))

	assert.Contains(t, b.keep(), warning)
}

func TestKeepLeavesTheUsersExchangeAloneAndCancelChecksTheQueueBehindIt(t *testing.T) {
	t.Parallel()
	for name, setExchange := range map[string]func(*realBroker, string){
		"in the arguments": func(b *realBroker, exchange string) {
			b.declare(b.queue, amqp091.Table{"x-dead-letter-exchange": exchange})
		},
		"in a policy": func(b *realBroker, exchange string) {
			b.declare(b.queue, nil)
			b.eval(b.userPolicy("own", "0", fmt.Sprintf(`{"dead-letter-exchange": %q}`, exchange)))
			assert.Contains(b.t, b.keep(), "keeps its own dead-letter exchange")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newRealBroker(t)
			own := rand.Text()
			b.declare(own, nil)
			require.NoError(t, b.ExchangeDeclare(own, "fanout", true, true, false, false, nil))
			require.NoError(t, b.QueueBind(own, "", own, false, nil))
			b.keep()

			setExchange(b, own)
			b.workerRejects("job")

			b.assertLength(own, 1)
			_, err := b.QueueDelete(b.dead, false, false, false)
			require.NoError(t, err)
			checked, err := b.checkForCancel()
			require.NoError(t, err)
			assert.Equal(t, DeadQueueChoice{Queue: b.queue, Name: own, IsCustom: true}, checked)
		})
	}
}

func TestKeepExplainsErrors(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	fails := func(vhost, queue, cause string) {
		output, err := b.keepIn(vhost, queue)
		assert.ErrorContains(t, err, cause)
		assert.NotContains(t, output, "set the policy")
	}
	fails("absent", b.queue, "no virtual host absent")
	fails("/", "amq.jobs", "RabbitMQ reserves names")

	b.declare(b.dead, amqp091.Table{"x-message-ttl": 1000})
	fails("/", b.queue, "message-ttl could delete dead-lettered messages")

	b.eval(b.userPolicy("a", "0", `{"max-length": 1}`), b.userPolicy("b", "0", `{"max-length": 2}`))
	fails("/", b.queue, "different priorities")
}

func TestChangesForManyQueuesAreSplitIntoCallsThatLinuxAccepts(t *testing.T) {
	w := Spec{VHost: "/"}
	for i := range 100 {
		w.JobQueues = append(w.JobQueues, fmt.Sprintf("%0240d", i))
	}
	p, err := newPlan(&Definitions{}, w).complete(w)
	require.NoError(t, err)
	var want, got []string
	for _, step := range p.steps() {
		want = append(want, step.erlang)
	}

	_, err = makeChanges(p.steps(), func(_ bool, steps ...string) (*plan, []row, error) {
		assert.Less(t, len(strings.Join(steps, ", ")), 64<<10)
		got = append(got, steps...)
		return p, nil, nil // as if the broker had ignored all of them
	})

	assert.Equal(t, want, got)
	assert.ErrorContains(t, err, "RabbitMQ did not apply the policy")
}
