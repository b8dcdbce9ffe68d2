package rabbit

import (
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// newFencedResultSetup returns a setup whose queue has jobs, and whose policy fences each message to
// amq.direct under the lease of the job at the worker.
func newFencedResultSetup(t *testing.T, mod ...func(*Options)) (*setup, *testPool) {
	t.Helper()
	s, l := newPoolSetup(t, "hold", append([]func(*Options){longLendWait}, mod...)...)
	p, err := policy.Parse([]byte(`
version: 2
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
rabbit:
  unmatched: pass
  rules: [{exchange: amq.direct, identity: {target_id: "{header.target}"}}]
  acks: [{queue: "`+s.queue+`", identity: {target_id: "{header.target}"}, acquire: on_delivery}]
`), policy.ParseOptions{})
	require.NoError(t, err)
	s.policy = p
	return s, l
}

// resultQueue declares a queue that is bound to amq.direct under its own name.
func (s *setup) resultQueue() string {
	s.t.Helper()
	queue := s.queueWith(nil)
	must(s.t, s.direct.QueueBind(queue, queue, "amq.direct", false, nil))
	return queue
}

// sendResult publishes a message about the key x. The policy fences it if the exchange is amq.direct.
func sendResult(ch *amqp091.Channel, exchange, queue, body string) error {
	return ch.Publish(exchange, queue, false, false, amqp091.Publishing{Body: []byte(body), Headers: amqp091.Table{"target": "x"}})
}

// drain empties a queue, and returns the bodies.
func (s *setup) drain(queue string) (bodies []string) {
	s.t.Helper()
	for {
		d, ok, err := s.direct.Get(queue, true)
		must(s.t, err)
		if !ok {
			return bodies
		}
		bodies = append(bodies, string(d.Body))
	}
}

// sequenceOutcome is all that a worker and its queues show of a sequence of commands.
type sequenceOutcome struct {
	// Code is the reply code with which the channel was closed, or zero.
	Code     int
	Results  []string
	JobsLeft int
}

// sequenceWorker has one job, and plays commands. They run on a second channel until the step "own".
type sequenceWorker struct {
	t             *testing.T
	conn          *amqp091.Connection
	own, ch       *amqp091.Channel
	job           amqp091.Delivery
	jobs, results string
	answered      bool
	transacted    map[*amqp091.Channel]bool
}

// steps returns the commands by their names. body is for a message.
func (w *sequenceWorker) steps(body string) map[string]func() error {
	ch := w.ch
	consume := func(queue string, autoAck bool) error {
		_, err := ch.Consume(queue, "second", autoAck, false, false, false, nil)
		return err
	}
	get := func(autoAck bool) error {
		_, _, err := ch.Get(w.jobs, autoAck)
		return err
	}
	return map[string]func() error{
		"own":      func() error { w.ch = w.own; return nil },
		"fenced":   func() error { return sendResult(ch, "amq.direct", w.results, body) },
		"plain":    func() error { return sendResult(ch, "", w.results, body) },
		"astray":   func() error { return sendResult(ch, "no-such-exchange", w.results, body) },
		"confirm":  func() error { return ch.Confirm(false) },
		"select":   func() error { w.transacted[ch] = true; return ch.Tx() },
		"commit":   ch.TxCommit,
		"rollback": ch.TxRollback,
		"ack":      func() error { w.answered = true; return w.job.Ack(false) },
		"reject":   func() error { w.answered = true; return w.job.Reject(false) },
		"bad-ack":  func() error { return ch.Ack(99, false) },
		"qos":      func() error { return ch.Qos(3, 0, false) },
		"no-qos":   func() error { return ch.Qos(0, 0, false) },
		"flow":     func() error { return ch.Flow(true) },
		"recover":  func() error { return ch.Recover(true) },  //nolint:staticcheck // workers still use it
		"retain":   func() error { return ch.Recover(false) }, //nolint:staticcheck // workers still use it
		"consume":  func() error { return consume(w.jobs, false) },
		"auto-ack": func() error { return consume(w.jobs, true) },
		"cancel":   func() error { return ch.Cancel("second", false) },
		"get":      func() error { return get(false) },
		"get-auto": func() error { return get(true) },
		"bind":     func() error { return ch.QueueBind(w.results, w.results, "amq.topic", false, nil) },
		"unbind":   func() error { return ch.QueueUnbind(w.results, w.results, "amq.topic", nil) },
		"declare": func() error {
			_, err := ch.QueueDeclare(w.jobs, true, false, false, false, nil)
			return err
		},
		"reopen": func() (err error) {
			if err = ch.Close(); err == nil {
				w.ch, err = w.conn.Channel()
			}
			return err
		},
	}
}

// play runs a sequence, finishes the job, and returns the code with which a channel was closed.
func (w *sequenceWorker) play(sequence string) (code int) {
	var closes []chan *amqp091.Error
	watch := func(ch *amqp091.Channel) { closes = append(closes, ch.NotifyClose(make(chan *amqp091.Error, 1))) }
	for i, name := range strings.Fields(sequence) {
		watch(w.ch)
		if w.steps(strconv.Itoa(i))[name]() != nil {
			break
		}
	}
	// The reply shows that the broker has handled all earlier commands.
	_, err := w.ch.QueueDeclarePassive(w.results, true, false, false, false, nil)
	if err != nil {
		closed := <-closes[len(closes)-1]
		for i := len(closes) - 2; closed == nil; i-- { // a closed channel tells only its earlier listeners why
			closed = <-closes[i]
		}
		code = closed.Code
	}

	if !w.answered && !w.own.IsClosed() {
		must(w.t, w.job.Ack(false))
		if w.transacted[w.own] {
			must(w.t, w.own.TxCommit())
		}
	}
	if !w.own.IsClosed() {
		must(w.t, w.own.Close())
	}
	if err := w.conn.Close(); !errors.Is(err, amqp091.ErrClosed) {
		must(w.t, err)
	}
	return code
}

// outcomeOf plays a sequence on a connection.
func (s *setup) outcomeOf(t *testing.T, conn *amqp091.Connection, sequence string) (o sequenceOutcome) {
	w := &sequenceWorker{t: t, conn: conn, jobs: s.queue, results: s.resultQueue(), transacted: map[*amqp091.Channel]bool{}}
	var err error
	w.own, err = conn.Channel()
	must(t, err)
	w.ch, err = conn.Channel()
	must(t, err)
	s.jobs("x")
	w.job = gets(t, consumes(t, w.own, s.queue), "0")

	o.Code = w.play(sequence)

	s.requireCommitsEnded()
	s.awaitNoConsumer()
	o.Results, o.JobsLeft = s.drain(w.results), len(s.drain(s.queue))
	return o
}

// awaitNoConsumer waits until the queue has seen the end of all its consumers' channels.
func (s *setup) awaitNoConsumer() {
	s.t.Helper()
	leasetest.Eventually(s.t, "the queue has no consumer", func() bool {
		q, err := s.direct.QueueDeclarePassive(s.queue, false, false, false, false, nil)
		must(s.t, err)
		return q.Consumers == 0
	})
}

// acceptedSequences must end as they do without a sidecar, also where RabbitMQ refuses them.
var acceptedSequences = []string{
	"confirm confirm fenced confirm plain",
	"plain fenced confirm fenced plain",
	"select select fenced select fenced commit",
	"select fenced commit select fenced commit select plain commit",
	"select commit commit rollback fenced plain rollback fenced commit rollback",
	"select fenced commit recover fenced commit",
	"select fenced commit reopen fenced reopen confirm fenced",
	"plain select fenced commit",
	"fenced select fenced rollback plain fenced commit",
	"qos fenced plain select fenced commit consume cancel",
	"plain astray select",
	"select fenced astray commit",
	"select consume get cancel fenced commit",
	"select confirm",
	"confirm select",
	"commit",
	"rollback",
	"flow flow recover recover fenced",
	"retain",
	"qos qos no-qos cancel cancel fenced",
	"declare declare bind bind unbind unbind",
	"own bad-ack",
	"own qos no-qos flow declare fenced",
	"own fenced confirm confirm fenced",
	"own get get consume cancel cancel consume fenced",
	"own select fenced commit",
	"own select fenced ack commit",
	"own select ack fenced plain commit",
	"own select ack commit commit",
	"own select reject commit",
	"own select fenced ack rollback",
	"own select fenced ack rollback select fenced ack commit",
	"own select fenced ack",
	"own select fenced bad-ack commit",
}

// refusedSequences are accepted by RabbitMQ, and listed in docs/errors.md. Each has its reply code.
var refusedSequences = map[string]int{
	"auto-ack":          amqp091.AccessRefused,
	"get-auto":          amqp091.AccessRefused,
	"own fenced select": amqp091.PreconditionFailed,
}

func TestOddCommandsEndAsTheyDoWithoutASidecar(t *testing.T) {
	t.Parallel()
	for _, sequence := range slices.Concat(acceptedSequences, slices.Sorted(maps.Keys(refusedSequences))) {
		t.Run(sequence, func(t *testing.T) {
			core, logs := observer.New(zap.WarnLevel)
			s, _ := newFencedResultSetup(t, func(o *Options) { o.Logger = zap.New(core) })
			direct, err := amqp091.Dial(brokerURL(t).String())
			must(t, err)
			proxied, _ := s.worker()

			want := s.outcomeOf(t, direct, sequence)
			got := s.outcomeOf(t, proxied, sequence)

			code, refused := refusedSequences[sequence]
			if !refused {
				assert.Equal(t, want, got)
				return
			}
			assert.Zero(t, want.Code, "RabbitMQ accepts the sequence")
			assert.Equal(t, code, got.Code)
			assert.Equal(t, 1, logs.FilterMessageSnippet("refused").Len(), "log lines about the refusal")
		})
	}
}
