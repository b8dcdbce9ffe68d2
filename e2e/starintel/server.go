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
	// retryPause is shorter than the real server's pauses, which grow from 250 ms.
	retryPause = 100 * time.Millisecond
	// retriesHeader counts the copies of a message.
	retriesHeader = "x-starintel-attempt"
	jsonType      = "application/json"
)

// errNotAccepted marks the failure of a target, which the server retries without end.
var errNotAccepted = errors.New("the target is not accepted")

// Step names a place in the server or in an actor, directly before an effect.
type Step string

// Quarantine is the step in which the server gives up a message.
const Quarantine Step = "quarantine"

// Handler does the work of a message.
type Handler func(context.Context, Message) error

// Server is one replica of StarIntel's server.
type Server struct {
	Names
	DB Database
	// AMQP is a URL with a login.
	AMQP     string
	Prefetch int
	// Before is called before each step, with the id of its document. Its error is that of the step.
	Before func(step Step, subject string) error
}

// Publishing returns the message with the properties that StarIntel sets.
func (m Message) Publishing() amqp091.Publishing {
	body, _ := json.Marshal(m) // strings, numbers and booleans always encode
	return amqp091.Publishing{ContentType: jsonType, DeliveryMode: amqp091.Persistent, MessageId: m.Extensions.EventID, Body: body}
}

// connect opens a channel on a connection of its own. It returns the socket, since the server sends no connection.close.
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

// Consume is one consumer, with its own connection and one thread. It runs until ctx ends or the consumer is lost.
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

// work handles a message and acknowledges it. After a failure, it first retries or quarantines the message.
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

// quarantineClass returns why a failed message is quarantined, or the empty text if it is retried.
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

// copyOf returns a retry. It has the headers of its original, and new ids where that has none.
func copyOf(d amqp091.Delivery, attempt int32) amqp091.Publishing {
	headers := amqp091.Table{}
	maps.Copy(headers, d.Headers)
	headers[retriesHeader] = attempt
	return amqp091.Publishing{
		Headers: headers, ContentType: d.ContentType, DeliveryMode: d.DeliveryMode, Body: d.Body,
		MessageId: cmp.Or(d.MessageId, rand.Text()), CorrelationId: cmp.Or(d.CorrelationId, rand.Text()),
	}
}

// quarantine stores and publishes a record of a message. Nobody replays it.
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

// announce publishes an event or a dispatch: without confirms, on a connection of its own.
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
	// Close hides a refusal that has come before it. The server's library raises that refusal.
	if refusal := <-refusals; refusal != nil {
		return refusal
	}
	return err
}
