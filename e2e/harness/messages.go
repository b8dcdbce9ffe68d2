package harness

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
)

// DrainQueue takes all messages out of the world's queue, without a sidecar.
func (w *World) DrainQueue() []amqp091.Delivery {
	w.T.Helper()
	var out []amqp091.Delivery
	for {
		d, ok, err := w.Channel.Get(w.Queue, true)
		require.NoError(w.T, err)
		if !ok {
			return out
		}
		out = append(out, d)
	}
}

// Worker is a client of RabbitMQ that talks through a sidecar, in confirm mode.
type Worker struct {
	T       testing.TB
	World   *World
	Conn    *amqp091.Connection
	Channel *amqp091.Channel
}

// Worker connects a client to the sidecar.
func (s *Sidecar) Worker() *Worker {
	s.World.T.Helper()
	u := s.World.WorkerAMQP()
	u.Host = s.AMQP
	conn, err := amqp091.Dial(u.String())
	require.NoError(s.World.T, err, "dial the sidecar")
	s.World.T.Cleanup(func() { _ = conn.Close() })
	return s.World.WorkerOn(conn)
}

// WorkerOn returns a worker on an open connection.
func (w *World) WorkerOn(conn *amqp091.Connection) *Worker {
	w.T.Helper()
	ch, err := conn.Channel()
	require.NoError(w.T, err)
	require.NoError(w.T, ch.Confirm(false))
	return &Worker{w.T, w, conn, ch}
}

// DialTLS connects a client over TLS that trusts the authorities in pool.
func (s *Sidecar) DialTLS(pool *x509.CertPool) (*amqp091.Connection, error) {
	u := s.World.WorkerAMQP()
	u.Scheme, u.Host = "amqps", s.AMQP
	return amqp091.DialTLS(u.String(), &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12})
}

// Publish publishes a message and does not wait for the confirm.
func (k *Worker) Publish(body string) (*amqp091.DeferredConfirmation, error) {
	return k.Channel.PublishWithDeferredConfirmWithContext(context.Background(), "", k.World.Queue, false, false, amqp091.Publishing{Body: []byte(body), DeliveryMode: amqp091.Persistent})
}

// IdempotentMessage is a message that may be published again under its id. The store keeps a record of
// how such a message has ended.
func IdempotentMessage(id string) amqp091.Publishing {
	return amqp091.Publishing{
		Body: []byte(id), MessageId: id, DeliveryMode: amqp091.Persistent, Headers: amqp091.Table{"x-fencerider-idempotent": true},
	}
}

// MustPublish publishes a message and fails the test when it is not confirmed.
func (k *Worker) MustPublish(body string) {
	k.T.Helper()
	d, err := k.Publish(body)
	require.NoError(k.T, err, "publish %s", body)
	ctx, cancel := context.WithTimeout(context.Background(), 40*time.Second)
	defer cancel()
	if ok, err := d.WaitContext(ctx); err != nil || !ok {
		k.T.Fatalf("publish %s: confirmed %v, %v", body, ok, err)
	}
}

// PublishFails publishes a message and reports whether it was not confirmed, for whatever reason.
func (k *Worker) PublishFails(body string) bool {
	d, err := k.Publish(body)
	if err != nil {
		return true
	}
	ctx, cancel := context.WithTimeout(context.Background(), 40*time.Second)
	defer cancel()
	ok, err := d.WaitContext(ctx)
	return err != nil || !ok
}

// Token returns the fencing token in a message's stamp.
func Token(d amqp091.Delivery) int64 {
	n, _ := strconv.ParseInt(fmt.Sprint(d.Headers[fence.HeaderToken]), 10, 64) // a policy can make it a text
	return n
}

// CommitID returns the commit id in a message's stamp.
func CommitID(d amqp091.Delivery) string {
	s, _ := d.Headers[fence.HeaderCommitID].(string)
	return s
}

// QueueDepth returns the number of messages in a queue that no consumer has.
func (w *World) QueueDepth(queue string) int {
	w.T.Helper()
	q, err := w.Channel.QueueDeclarePassive(queue, true, false, false, false, nil)
	require.NoError(w.T, err)
	return q.Messages
}

// FencingViolations checks messages, in the order of arrival, by the rules of the fence. first is the body
// of the successor's first message.
func FencingViolations(messages []amqp091.Delivery, first string, lateDuplicates bool) []string {
	var out []string
	seen := map[string]bool{}
	high := int64(0)
	after := false
	for i, m := range messages {
		n, id := Token(m), CommitID(m)
		if n == 0 || id == "" {
			out = append(out, fmt.Sprintf("message %d (%s) has no stamp", i, m.Body))
		}
		if string(m.Body) == first {
			after = true
		}
		if n < high && !(lateDuplicates && seen[id]) {
			out = append(out, fmt.Sprintf("message %d (%s) of token %d came after token %d", i, m.Body, n, high))
		}
		seen[id] = true
		high = max(high, n)
	}
	if !after {
		out = append(out, "the successor's first message is not there")
	}
	return out
}

// Bodies describes messages for the text of a failure.
func Bodies(ms []amqp091.Delivery) string {
	var out []string
	for _, m := range ms {
		out = append(out, fmt.Sprintf("%s/%d", m.Body, Token(m)))
	}
	return strings.Join(out, " ")
}
