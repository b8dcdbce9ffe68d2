package deadletters

import (
	"context"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/upstream"
)

func TestResendRemovesOnlyTheMessagesThatAFullQueueConfirms(t *testing.T) {
	t.Parallel()
	for name, resend := range eachResend {
		t.Run(name, func(t *testing.T) {
			l := newLiveFixture(t, amqp091.Table{"x-max-length": 130, "x-overflow": "reject-publish"}, keptQuorum)
			l.fill(300, 10)

			err := resend(l)

			l.assertIDs(l.Queue, numbers(0, 130, 1)...)
			assert.ElementsMatch(t, numbers(130, 300, 1), l.drain(l.deadQueue()))
			assert.Regexp(t, "(?s)is full.*130 of 300 messages were resent", err)
		})
	}
}

func TestResendDuplicatesOneJobAtMostIfAFullQueueDeadLettersRefusedJobs(t *testing.T) {
	t.Parallel()
	for name, resend := range eachResend {
		t.Run(name, func(t *testing.T) {
			l := newLiveFixture(t, nil, amqp091.Table{})
			l.declare(l.Queue, amqp091.Table{
				"x-max-length": 20, "x-overflow": "reject-publish-dlx", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": l.deadQueue(),
			})
			l.fill(150, 10)

			require.ErrorContains(t, resend(l), "twice")

			l.assertIDs(l.Queue, numbers(0, 20, 1)...)
			l.assertIDs(l.deadQueue(), append(numbers(20, 150, 1), "20")...)
		})
	}
}

func TestResendWithoutWritePermissionNamesThatCauseAlone(t *testing.T) {
	t.Parallel()
	l := newLiveFixture(t, amqp091.Table{}, keptQuorum)
	l.logInWith(".*", "", ".*")
	l.fill(3, 0)
	for _, name := range []string{"selection", "unfiltered"} {
		err := eachResend[name](l)

		require.ErrorIs(t, err, errNoWritePermission, name)
		assert.NotContains(t, err.Error(), "may now be in both", name)
	}
	assert.Len(t, l.drain(l.deadQueue()), 3)
}

func TestUnfilteredResendNamesForeignAndExpiredJobsOnce(t *testing.T) {
	t.Parallel()
	l := newLiveFixture(t, amqp091.Table{}, amqp091.Table{})
	foreign := amqp091.Publishing{MessageId: "foreign", Headers: diedIn("mails")}
	l.add(foreign, foreign, amqp091.Publishing{MessageId: "late", Headers: amqp091.Table{"task": "ship", "expires": "2001-01-01T00:00:00Z"}})

	require.NoError(t, l.resendAll(t.Context()))

	assert.Equal(t, 1, strings.Count(l.output.String(), "from a different queue"))
	assert.Equal(t, 1, strings.Count(l.output.String(), "an expired Celery task"))
	l.assertIDs(l.Queue, "foreign", "foreign", "late")
}

func TestUnfilteredResendWaitsForAScan(t *testing.T) {
	t.Parallel()
	l := newLiveFixture(t, amqp091.Table{}, keptQuorum)
	l.fill(shuffled, 10)
	second, waits, ended := l.operator(), make(chan struct{}), make(chan error, 1)
	second.output.awaited, second.output.then = "waiting for another command", func() { close(waits) }
	l.Record = func(Verb, []Message) {
		go func() { ended <- second.resendAll(t.Context()) }()
		select {
		case <-waits:
		case err := <-ended:
			ended <- err
		}
	}

	require.NoError(t, l.ApplyToIDs(t.Context(), Resend, []string{"0"}))
	require.NoError(t, <-ended)

	l.assertIDs(l.Queue, numbers(0, shuffled, 1)...)
}

func TestUnfilteredResendKeepsAScanOutAndDuplicatesNoJobAtCtrlC(t *testing.T) {
	t.Parallel()
	l := newLiveFixture(t, amqp091.Table{}, amqp091.Table{})
	l.add(amqp091.Publishing{MessageId: "foreign", Headers: diedIn("mails")}, amqp091.Publishing{MessageId: "stays"})
	ctx, interrupt := context.WithCancel(t.Context())
	l.output.awaited, l.output.then = "from a different queue", func() {
		_, err := l.operator().List(t.Context(), Filter{})
		assert.ErrorIs(t, err, errLocked)
		interrupt()
	}

	require.Regexp(t, "interrupted; 1 of 2 messages were resent, and the rest remain in the dead-letter queue$", l.resendAll(ctx))

	l.assertIDs(l.Queue, "foreign")
	l.awaitLength(l.deadQueue(), 1)
}

func TestUnfilteredResendWarnsOfDuplicatesWhenItsConnectionIsCut(t *testing.T) {
	t.Parallel()
	l := newLiveFixture(t, amqp091.Table{}, amqp091.Table{})
	l.add(amqp091.Publishing{Headers: diedIn("mails")}, amqp091.Publishing{})
	link, relayed := leasetest.NewLink(t, l.url.Host), *l.url
	relayed.Host = link.Addr()
	address, err := upstream.New(&relayed, nil, nil)
	require.NoError(t, err)
	l.broker.Login.Broker = address
	l.output.awaited, l.output.then = "from a different queue", func() { link.Cut() }

	require.ErrorContains(t, l.resendAll(t.Context()), "up to 100 jobs may now be in both the job queue and the dead-letter queue")
}

func TestUnfilteredResendNeedsNoPermissionForTheLock(t *testing.T) {
	t.Parallel()
	l := newLiveFixture(t, amqp091.Table{}, amqp091.Table{})
	l.logInWith("^"+l.Queue+"([.]dead)?(?!.)", "amq.default", l.deadQueue())
	l.fill(3, 10)

	require.NoError(t, eachResend["unfiltered without facts"](l))

	l.assertIDs(l.Queue, "0", "1", "2")
}

func TestWrongNameOfAQueueGetsItsOwnAdvice(t *testing.T) {
	t.Parallel()
	l := newLiveFixture(t, amqp091.Table{}, amqp091.Table{})
	for want, q := range map[string]Queues{
		"queue 4f1c does not exist either, so check the name": {Queue: "4f1c"},
		"pass the name of the job queue":                      {Queue: l.deadQueue()},
		"check --dead-queue":                                  {Queue: l.Queue, DeadQueue: "absent"},
	} {
		assert.ErrorContains(t, l.broker.ResendAll(t.Context(), []Queues{l.Queues, q}), want)
	}
	assert.Empty(t, l.output.String(), "all queues are checked first")
}
