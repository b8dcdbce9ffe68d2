package deadletters

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// RabbitMQ deletes such a queue, with all its messages, when its last consumer ends.
func TestAutoDeleteQueueKeepsItsMessages(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"selection", "unfiltered", "unfiltered without facts"} {
		t.Run(name, func(t *testing.T) {
			l := newLiveFixture(t, amqp091.Table{"x-max-length": 130, "x-overflow": "reject-publish"}, nil)
			_, err := l.channel.QueueDeclare(l.deadQueue(), true, true, false, false, nil)
			require.NoError(t, err)
			l.fill(300, 10)
			if name == "selection" {
				require.NoError(t, l.ApplyToIDs(t.Context(), Drop, []string{"299"}))
			}

			err = eachResend[name](l)

			require.Regexp(t, "(?s)is full.*130 of (299|300) messages were resent", err)
			l.assertIDs(l.Queue, numbers(0, 130, 1)...)
			left := numbers(130, 300, 1)
			if name == "selection" {
				left = numbers(130, 299, 1)
			}
			l.awaitLength(l.deadQueue(), len(left))
			assert.Equal(t, left, l.drain(l.deadQueue()))
		})
	}
}
