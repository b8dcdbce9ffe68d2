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

func TestAmqplibWaitsForQuietOnlyAfterItHasNotWaitedForAConfirm(t *testing.T) {
	t.Parallel()
	const jobsChannel, resultsChannel = 1, 2
	for name, c := range map[string]struct {
		// behind is the target of the result that follows the acknowledgement of x's job.
		behind string
		quiet  time.Duration
	}{
		"a result of another job":          {"y", 0},
		"a result of the job that it ends": {"x", fullQuiet},
	} {
		t.Run(name, func(t *testing.T) {
			s, out := newResultSetup(t, slowly)
			way := &corked{}
			conn, err := amqp091.DialConfig(brokerURL(t).String(), amqp091.Config{
				Properties: amqp091.Table{"product": interleavingClient},
				Dial: func(network, _ string) (_ net.Conn, err error) {
					way.Conn, err = (&net.Dialer{}).DialContext(t.Context(), network, s.addr)
					return way, err
				},
			})
			must(t, err)
			defer func() { _ = conn.Close() }()
			jobs, err := conn.Channel()
			must(t, err)
			results, err := conn.Channel()
			must(t, err)
			must(t, results.Confirm(false))
			s.jobs("x", "y")
			msgs := consumes(t, jobs, s.queue)
			x, _ := gets(t, msgs, "0"), gets(t, msgs, "1")

			must(t, way.atOnce(func() {
				must(t, x.Ack(false))
				must(t, results.Publish("", out, false, false, amqp091.Publishing{Headers: amqp091.Table{"target": c.behind}}))
			}))
			s.arrive(out, 1)

			next := make(chan time.Duration, 1)
			s.server.notify(func(l *loop) {
				ack := command{channel: jobsChannel, method: wire.BasicAck, frame: wire.AppendAck(nil, jobsChannel, 2)}
				quiet, _ := l.overtakes([]command{ack, {channel: resultsChannel, publish: &settle.Message{}}}, 0)
				next <- quiet
			})
			assert.Equal(t, c.quiet, <-next, "the wait of the next acknowledgement with a result behind it")
		})
	}
}
