package starintel

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"log"
	"maps"
	"net"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	retries = 4
	// retryPause is the delay before a failed message is retried. It is shorter than the real
	// server's backoff, which starts at 250 ms.
	retryPause = 100 * time.Millisecond
	// retriesHeader is the message header that counts how often a message has been retried.
	retriesHeader = "x-starintel-attempt"
	jsonType      = "application/json"
)

// errNotAccepted means that the server failed to accept a scan target. The server retries such a
// message indefinitely.
var errNotAccepted = errors.New("the target is not accepted")

// Step identifies a point just before a side effect in the server or an actor, where the test can
// inject a fault.
type Step string

// Quarantine is the step in which the server stops retrying a failed message and quarantines it.
const Quarantine Step = "quarantine"

// Handler processes one message from a queue.
type Handler func(context.Context, Message) error

// Server models one replica of StarIntel's server.
type Server struct {
	Names
	DB Database
	// AMQP is the RabbitMQ URL, including credentials.
	AMQP     string
	Prefetch int
	// Before is called before each step, with the ID of the document involved. If it returns an
	// error, the step fails with that error.
	Before func(step Step, subject string) error
}

// Publishing encodes m as an AMQP message, with the same properties that StarIntel sets.
func (m Message) Publishing() amqp091.Publishing {
	body, _ := json.Marshal(m) // can't fail: m has only strings, numbers and booleans
	return amqp091.Publishing{ContentType: jsonType, DeliveryMode: amqp091.Persistent, MessageId: m.Extensions.EventID, Body: body}
}

// connect opens a new AMQP connection and a channel on it. It returns the raw socket for the caller
// to close, because the real server disconnects without sending connection.close.
func (s *Server) connect() (ch *amqp091.Channel, socket io.Closer, err error) {
	conn, err := amqp091.DialConfig(s.AMQP+"?heartbeat=0", amqp091.Config{
		Locale: "en_US", Properties: amqp091.Table{"product": "cl-rabbit"},
		Dial: func(network, address string) (net.Conn, error) {
			c, err := net.Dial(network, address)
			socket = c
			return c, err
		},
	})
	if err == nil {
		ch, err = conn.Channel()
	}
	if err != nil && socket != nil {
		_ = socket.Close()
	}
	return ch, socket, err
}

// Consume handles the messages of q one at a time, on its own connection. It returns when ctx is
// done, or when the connection or the consumer fails.
func (s *Server) Consume(ctx context.Context, q Queue, handle Handler) error {
	ch, socket, err := s.connect()
	if err != nil {
		return err
	}
	defer socket.Close()
	defer func() { _ = ch.Close() }()
	if err := errors.Join(ch.Qos(s.Prefetch, 0, true), s.Declare(ch, q)); err != nil {
		return err
	}
	deliveries, err := ch.Consume(s.Of(q.Name), "", false, false, false, false, nil)
	if err == nil {
		err = s.Declare(ch, quarantineQueue)
	}
	for err == nil {
		select {
		case <-ctx.Done():
			return nil
		case d, open := <-deliveries:
			if !open {
				return amqp091.ErrClosed
			}
			err = s.work(context.WithoutCancel(ctx), ch, d, handle)
		}
	}
	return err
}

// work passes a delivery to handle and then acknowledges it. If handle fails, work publishes a
// retry message or quarantines the message before acknowledging.
func (s *Server) work(ctx context.Context, ch *amqp091.Channel, d amqp091.Delivery, handle Handler) error {
	var m Message
	if err := json.Unmarshal(d.Body, &m); err != nil {
		return err
	}
	failure := handle(ctx, m)
	if failure == nil {
		return d.Ack(false)
	}
	tried, _ := d.Headers[retriesHeader].(int32)
	log.Printf("message %s of %s fails after %d retries: %v", m.Event, m.ID, tried, failure)
	var err error
	if class := quarantineClass(failure, tried); class != "" {
		err = s.quarantine(ctx, ch, m, class)
	} else {
		retry.Sleep(ctx, retryPause)
		err = ch.Publish(d.Exchange, d.RoutingKey, false, false, copyOf(d, tried+1))
	}
	if err != nil {
		return err
	}
	return d.Ack(false)
}

// quarantineClass returns the reason for quarantining a failed message, or "" if the message should
// be retried instead.
func quarantineClass(failure error, tried int32) string {
	switch {
	case errors.Is(failure, errNotAccepted):
		return ""
	case errors.Is(failure, errForbidden):
		return "unauthorized"
	case errors.Is(failure, errWrongOperation):
		return "conflict"
	case tried >= retries:
		return "internal"
	}
	return ""
}

// copyOf returns the retry message for d. It keeps d's headers, and generates a message ID and a
// correlation ID if d lacks them.
func copyOf(d amqp091.Delivery, attempt int32) amqp091.Publishing {
	headers := amqp091.Table{}
	maps.Copy(headers, d.Headers)
	headers[retriesHeader] = attempt
	return amqp091.Publishing{
		Headers: headers, ContentType: d.ContentType, DeliveryMode: d.DeliveryMode, Body: d.Body,
		MessageId: cmp.Or(d.MessageId, rand.Text()), CorrelationId: cmp.Or(d.CorrelationId, rand.Text()),
	}
}

// quarantine writes a record of the failed message m to CouchDB, and publishes the record to the
// quarantine exchange. Quarantined messages are never replayed.
func (s *Server) quarantine(ctx context.Context, ch *amqp091.Channel, m Message, class string) error {
	if err := s.Before(Quarantine, m.ID); err != nil {
		return err
	}
	record := Message{ID: "quarantine:" + rand.Text(), Text: string(m.Publishing().Body)}
	if err := write(ctx, s.DB, Document{Message: record}); err != nil {
		return err
	}
	message := record.Publishing()
	message.MessageId, message.CorrelationId = record.ID, rand.Text()
	return ch.Publish(s.Of(quarantineExchange), "quarantine."+class, false, false, message)
}

// announce publishes an event or a dispatch message the way the real server does: on a new
// connection, and without publisher confirms.
func (s *Server) announce(routingKey string, m Message) error {
	ch, socket, err := s.connect()
	if err != nil {
		return err
	}
	defer socket.Close()
	refusals := ch.NotifyClose(make(chan *amqp091.Error, 1))
	if err := s.declareExchange(ch, DocumentsExchange); err != nil {
		return err
	}
	err = errors.Join(ch.Publish(s.Of(DocumentsExchange), routingKey, false, false, m.Publishing()), ch.Close())
	// ch.Close doesn't return a channel error that arrived before the call. The real server's AMQP
	// library does raise that error, so return it here.
	if refusal := <-refusals; refusal != nil {
		return refusal
	}
	return err
}
