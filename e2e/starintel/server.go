package starintel

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"net/url"

	"github.com/rabbitmq/amqp091-go"
	"golang.org/x/sync/errgroup"
)

// The server's figures for each queue.
const (
	prefetch = 200
	threads  = 4
	retries  = 4
)

// retriesHeader counts the copies of a message.
const retriesHeader = "x-retries"

// errForbidden is a 403 of CouchDB, which the server does not retry.
var errForbidden = errors.New("forbidden")

// Step names a place in the server or in an actor, directly before an effect.
type Step string

// Server is one replica of StarIntel's server.
type Server struct {
	Names
	// CouchDB and AMQP are URLs with logins.
	CouchDB, AMQP string
	HTTP          *http.Client
	// Before is called before each step, with the id of a document or a lease. Its error is that of the step.
	Before func(step Step, subject string) error
}

// Consume handles the messages of a queue until ctx ends or the consumer is lost.
func (s *Server) Consume(ctx context.Context, queue string, handle func(context.Context, []byte) error) error {
	conn, err := amqp091.Dial(s.AMQP)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	ch, err := conn.Channel()
	if err != nil {
		return err
	}
	if err := ch.Qos(prefetch, 0, false); err != nil {
		return err
	}
	deliveries, err := ch.ConsumeWithContext(ctx, s.Queue(queue), "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	var group errgroup.Group
	for range threads {
		group.Go(func() error {
			for d := range deliveries {
				if err := s.finish(ch, d, handle(context.WithoutCancel(ctx), d.Body)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return group.Wait()
}

// finish acknowledges a message. After a failure, it first publishes a copy for a retry or for the quarantine.
func (s *Server) finish(ch *amqp091.Channel, d amqp091.Delivery, failure error) error {
	if failure == nil {
		return d.Ack(false)
	}
	tried, _ := d.Headers[retriesHeader].(int32)
	exchange := d.Exchange
	if errors.Is(failure, errForbidden) || tried >= retries {
		exchange = s.quarantine()
	}
	log.Printf("message %s goes to %s after %d retries: %v", d.MessageId, exchange, tried, failure)
	again := amqp091.Publishing{Headers: amqp091.Table{}, MessageId: d.MessageId, DeliveryMode: amqp091.Persistent, Body: d.Body}
	maps.Copy(again.Headers, d.Headers)
	again.Headers[retriesHeader] = tried + 1
	if err := ch.Publish(exchange, d.RoutingKey, false, false, again); err != nil {
		return err
	}
	return d.Ack(false)
}

// Announce publishes a message as the server publishes events and dispatches: without confirms, on a connection of its own.
func (s *Server) Announce(routingKey string, body []byte) error {
	conn, err := amqp091.Dial(s.AMQP)
	if err != nil {
		return err
	}
	ch, err := conn.Channel()
	if err == nil {
		message := amqp091.Publishing{DeliveryMode: amqp091.Persistent, Body: body}
		err = errors.Join(ch.Publish(s.Exchange(), routingKey, false, false, message), ch.Close())
	}
	return errors.Join(err, conn.Close())
}

// Load reads a document. One that is missing is the zero value.
func Load[Doc Document | Acceptance](ctx context.Context, s *Server, id string) (doc Doc, err error) {
	body, err := s.request(ctx, http.MethodGet, id, nil)
	if err == nil {
		err = json.Unmarshal(body, &doc)
	}
	return doc, err
}

// Save writes a document.
func Save[Doc Document | Acceptance](ctx context.Context, s *Server, id string, doc Doc) error {
	body, err := json.Marshal(doc)
	if err == nil {
		_, err = s.request(ctx, http.MethodPut, id, body)
	}
	return err
}

// request returns the body of CouchDB's answer about a document.
func (s *Server) request(ctx context.Context, method, id string, body []byte) ([]byte, error) {
	r, err := http.NewRequestWithContext(ctx, method, s.CouchDB+"/"+s.Database+"/"+url.PathEscape(id), bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Content-Type", "application/json")
	res, err := s.HTTP.Do(r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = res.Body.Close() }()
	answer, err := io.ReadAll(res.Body)
	missing := method == http.MethodGet && res.StatusCode == http.StatusNotFound
	switch {
	case res.StatusCode == http.StatusForbidden:
		return nil, fmt.Errorf("%s %s: %w: %s", method, id, errForbidden, answer)
	case res.StatusCode >= http.StatusMultipleChoices && !missing:
		return nil, fmt.Errorf("%s %s: %s: %s", method, id, res.Status, answer)
	}
	return answer, err
}
