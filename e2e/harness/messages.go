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

// DrainQueue removes and returns all messages in the world's queue, reading directly from RabbitMQ.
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

// Worker is a RabbitMQ client with a channel in confirm mode, normally connected through a sidecar.
type Worker struct {
	T       testing.TB
	World   *World
	Conn    *amqp091.Connection
	Channel *amqp091.Channel
}

// Worker connects a new RabbitMQ client to the sidecar.
func (s *Sidecar) Worker() *Worker {
	s.World.T.Helper()
	u := s.World.WorkerAMQP()
	u.Host = s.AMQP
	conn, err := amqp091.Dial(u.String())
	require.NoError(s.World.T, err, "dial the sidecar")
	s.World.T.Cleanup(func() { _ = conn.Close() })
	return s.World.WorkerOn(conn)
}

// WorkerOn opens a channel in confirm mode on conn, and returns a [Worker] that uses the channel.
func (w *World) WorkerOn(conn *amqp091.Connection) *Worker {
	w.T.Helper()
	ch, err := conn.Channel()
	require.NoError(w.T, err)
	require.NoError(w.T, ch.Confirm(false))
	return &Worker{w.T, w, conn, ch}
}

// DialTLS opens an AMQP connection to the sidecar over TLS, trusting the certificate authorities in
// pool.
func (s *Sidecar) DialTLS(pool *x509.CertPool) (*amqp091.Connection, error) {
	u := s.World.WorkerAMQP()
	u.Scheme, u.Host = "amqps", s.AMQP
	return amqp091.DialTLS(u.String(), &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12})
}

// Publish publishes a message to the world's queue without waiting for the confirm.
func (k *Worker) Publish(body string) (*amqp091.DeferredConfirmation, error) {
	return k.Channel.PublishWithDeferredConfirmWithContext(context.Background(), "", k.World.Queue, false, false, amqp091.Publishing{Body: []byte(body), DeliveryMode: amqp091.Persistent})
}

// IdempotentMessage returns a message that is marked as idempotent. The lease store records the
// outcome of such a publish, so that publishing the same message ID again doesn't create a
// duplicate.
func IdempotentMessage(id string) amqp091.Publishing {
	return amqp091.Publishing{
		Body: []byte(id), MessageId: id, DeliveryMode: amqp091.Persistent, Headers: amqp091.Table{"x-fencerider-idempotent": true},
	}
}

// MustPublish publishes a message, and fails the test unless the message is confirmed.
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

// PublishFails publishes a message and reports whether the publish failed for any reason: an error,
// a nack or a timeout.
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

// Token returns the fencing token that the sidecar stamped on a message, or 0 if there is none.
func Token(d amqp091.Delivery) int64 {
	n, _ := strconv.ParseInt(fmt.Sprint(d.Headers[fence.HeaderToken]), 10, 64) // a policy can make this header a string
	return n
}

// CommitID returns the commit ID that the sidecar stamped on a message, or "" if there is none.
func CommitID(d amqp091.Delivery) string {
	s, _ := d.Headers[fence.HeaderCommitID].(string)
	return s
}

// QueueDepth returns the number of ready messages in a queue, which excludes unacknowledged
// deliveries.
func (w *World) QueueDepth(queue string) int {
	w.T.Helper()
	q, err := w.Channel.QueueDeclarePassive(queue, true, false, false, false, nil)
	require.NoError(w.T, err)
	return q.Messages
}

// FencingViolations checks messages, given in order of arrival, and describes each violation of the
// fencing guarantees. Every message must be stamped, fencing tokens must never decrease, and the
// new lease holder's first message, whose body is first, must be present. If lateDuplicates is set,
// a duplicate of an earlier message may arrive after a higher token.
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

// Bodies formats each message's body and fencing token, for use in a test failure message.
func Bodies(ms []amqp091.Delivery) string {
	var out []string
	for _, m := range ms {
		out = append(out, fmt.Sprintf("%s/%d", m.Body, Token(m)))
	}
	return strings.Join(out, " ")
}
