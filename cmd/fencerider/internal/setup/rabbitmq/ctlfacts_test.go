package rabbitmq

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOneCallOfRabbitmqctlReadsTheExactStateOfQueues(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	classic := b.queue + ".classic"
	b.declare(b.queue, amqp091.Table{"x-overflow": "reject-publish-dlx", "x-odd": amqp091.Table{"bytes": []byte{0xff}}, "x-text": "\xff"})
	b.declare(b.dead, amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": 7})
	b.declare(classic, amqp091.Table{"x-single-active-consumer": true})
	for _, queue := range []string{b.dead, classic} {
		for range 3 {
			require.NoError(t, b.Publish("", queue, false, false, amqp091.Publishing{Body: []byte("12345")}))
		}
		b.assertLength(queue, 3)
	}
	b.take(classic)
	require.NoError(t, b.Qos(1, 0, false))
	deliveries, err := b.Consume(b.dead, "", false, false, false, false, nil)
	require.NoError(t, err)
	<-deliveries

	facts := b.control.Facts("/", QueuePair{Queue: b.queue}, QueuePair{Queue: b.queue, Dead: classic}, QueuePair{Queue: b.queue + "x"})

	for _, name := range []string{b.dead, classic} {
		q, err := facts.Queue(t.Context(), name)
		require.NoError(t, err)
		ready, err := facts.Count(t.Context(), name)
		require.NoError(t, err)
		held, isHeldKnown := q.Unacknowledged()
		isConsumed, areConsumersKnown := q.HasLiveConsumer()
		bytes, messages, isSizeKnown := q.Size()
		assert.Equal(t, []int{2, 1, 10, 2}, []int{ready, held, bytes, messages}, name)
		assert.True(t, isHeldKnown && areConsumersKnown && isSizeKnown, name)
		assert.Equal(t, []bool{name == b.dead, name == classic}, []bool{isConsumed, q.HasSingleActiveConsumer()})
	}
	assert.ErrorContains(t, facts.CheckRequeueSafe(t.Context(), b.dead), "its delivery limit is 7")
	deadLetters, err := facts.DeadLettersRefusedJobs(t.Context(), b.queue)
	require.NoError(t, err)
	assert.True(t, deadLetters)
	_, err = facts.FindDeadQueue(t.Context(), b.queue+"x")
	assert.ErrorContains(t, err, "does not exist either")
	assert.Equal(t, 1, b.callCount())

	b.declare(b.queue+"x", nil)
	_, err = facts.Refresh(t.Context(), b.queue+"x")
	require.NoError(t, err)
	_, err = b.control.Facts("absent").Queue(t.Context(), b.queue)
	assert.ErrorContains(t, err, "no virtual host absent")
}

func TestExchangesThatRouteToAJobQueueAreReadOnlyForAResend(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	b.declare(b.queue, nil)
	front, pair := b.queue+".front", QueuePair{Queue: b.queue}
	require.NoError(t, b.ExchangeDeclare(front, "direct", false, true, false, false, nil))
	require.NoError(t, b.QueueBind(b.queue, "key", front, false, nil))
	hasRead := func(f *Facts) bool {
		_, err := f.Queue(t.Context(), b.queue)
		require.NoError(t, err)
		return f.source.(*ctlSource).current.exchanges[front] != nil
	}
	isRouted := func(f *Facts) bool { return f.ReachesOnly(t.Context(), b.queue)(front, []string{"key"}) }

	facts := b.control.Facts("/", pair)
	assert.False(t, hasRead(facts))
	assert.True(t, isRouted(facts), "the exchange is read on demand")
	assert.Equal(t, 2, b.callCount())

	facts = b.control.Facts("/", pair)
	facts.ExpectResend()
	assert.True(t, hasRead(facts) && isRouted(facts))
	assert.Equal(t, 3, b.callCount())

	scanner, facts, err := b.control.CreateScanUser(t.Context(), "/", pair)
	require.NoError(t, err)
	assert.False(t, hasRead(facts))
	resender, facts, err := b.control.CreateUser(t.Context(), "/", pair)
	require.NoError(t, err)
	assert.True(t, hasRead(facts) && isRouted(facts))
	assert.Equal(t, 5, b.callCount())
	require.NoError(t, scanner.Delete(t.Context()))
	require.NoError(t, resender.Delete(t.Context()))
}

// Debian's rabbitmqctl passes root's arguments through a second shell.
func TestProgramsHaveNothingThatAShellChanges(t *testing.T) {
	for _, program := range []string{
		programTemplate, factsStep, createStep, permitStep, deleteStep, permissionsProgram,
		setPolicyStep, deletePolicyStep, declareQueueStep, declareExchangeStep, bindStep,
	} {
		assert.NotRegexp(t, "[`$\\\\]", program)
	}
}
