package rabbit

import (
	"net"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// The channels of [setup.amqplibWorker].
const jobsChannel, resultsChannel = 1, 2

// amqplibWorker connects a worker that says it is amqplib, and opens two channels.
func (s *setup) amqplibWorker() (action *corked, jobs, results *amqp091.Channel) {
	s.t.Helper()
	action = &corked{}
	conn, err := amqp091.DialConfig(brokerURL(s.t).String(), amqp091.Config{
		Properties: amqp091.Table{"product": interleavingClient},
		Dial: func(network, _ string) (_ net.Conn, err error) {
			action.Conn, err = (&net.Dialer{}).DialContext(s.t.Context(), network, s.addr)
			return action, err
		},
	})
	must(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close() })
	jobs, err = conn.Channel()
	must(s.t, err)
	results, err = conn.Channel()
	must(s.t, err)
	return action, jobs, results
}

func secondAck() command {
	return command{channel: jobsChannel, method: wire.BasicAck, frame: wire.AppendAck(nil, jobsChannel, 2)}
}

// quietBefore returns how long the only connection would wait for further messages before an acknowledgement, commands[0].
func (s *setup) quietBefore(commands ...command) time.Duration {
	result := make(chan time.Duration, 1)
	s.server.notify(func(l *loop) {
		quiet, _ := l.ackMayHaveOvertaken(commands, 0)
		result <- quiet
	})
	return <-result
}

func TestAmqplibWaitsForQuietDirectlyBehindAMessageWithoutAConfirm(t *testing.T) {
	t.Parallel()
	s, _ := newResultSetup(t, slowly)
	s.amqplibWorker()

	behind := secondAck()
	behind.prevPublishChannel = resultsChannel

	assert.Equal(t, initialQuietPeriod, s.quietBefore(behind), "behind a message of another channel")
	assert.Zero(t, s.quietBefore(secondAck()), "behind no message")
}

func TestAmqplibWaitsForQuietOnlyAfterItHasNotWaitedForAConfirm(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		// behind is the target of the result that follows the acknowledgement of x's job.
		behind string
		quiet  time.Duration
	}{
		"a result of another job":          {"y", 0},
		"a result of the job that it ends": {"x", fullQuietPeriod},
	} {
		t.Run(name, func(t *testing.T) {
			s, out := newResultSetup(t, slowly)
			action, jobs, results := s.amqplibWorker()
			must(t, results.Confirm(false))
			s.jobs("x", "y")
			msgs := consumes(t, jobs, s.queue)
			x, _ := gets(t, msgs, "0"), gets(t, msgs, "1")

			must(t, action.atOnce(func() {
				must(t, x.Ack(false))
				must(t, results.Publish("", out, false, false, amqp091.Publishing{Headers: amqp091.Table{"target": c.behind}}))
			}))
			s.arrive(out, 1)

			next := s.quietBefore(secondAck(), command{channel: resultsChannel, publish: &settle.Message{}})
			assert.Equal(t, c.quiet, next, "the wait of the next acknowledgement with a result behind it")
		})
	}
}
