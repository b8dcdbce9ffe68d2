package compare

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/e2e/harness"
)

var errNotConfirmed = errors.New("the message is not confirmed")

// connection connects to RabbitMQ when a channel is needed, and again after a failure.
type connection struct {
	url string

	mu   sync.Mutex
	conn *amqp091.Connection
}

// channel opens a channel.
func (c *connection) channel(confirms bool) (*amqp091.Channel, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn == nil || c.conn.IsClosed() {
		// No fault lasts long enough for a missed heartbeat.
		conn, err := amqp091.DialConfig(c.url, amqp091.Config{Heartbeat: time.Minute})
		if err != nil {
			return nil, err
		}
		c.conn = conn
	}
	ch, err := c.conn.Channel()
	if err == nil && confirms {
		err = ch.Confirm(false)
	}
	return ch, err
}

func (c *connection) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil {
		_ = c.conn.CloseDeadline(time.Now().Add(patience))
	}
}

// publisher is a channel for results and retries, which several threads share.
type publisher struct {
	// connection opens a channel in place of a closed one. It is nil for the channel of a consumer.
	connection *connection
	confirms   bool

	mu sync.Mutex
	ch *amqp091.Channel
}

func (p *publisher) channel() (*amqp091.Channel, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.connection != nil && (p.ch == nil || p.ch.IsClosed()) {
		ch, err := p.connection.channel(p.confirms)
		if err != nil {
			return nil, err
		}
		p.ch = ch
	}
	return p.ch, nil
}

// publish sends a message to a queue, and waits for the confirm if the channel has confirms.
func (p *publisher) publish(ctx context.Context, queue string, m amqp091.Publishing) error {
	ch, err := p.channel()
	if err != nil {
		return err
	}
	confirm, err := ch.PublishWithDeferredConfirm("", queue, false, false, m)
	if err != nil || confirm == nil {
		return err
	}
	if ok, _ := confirm.WaitContext(ctx); !ok {
		return errNotConfirmed
	}
	return nil
}

// record is the document of a job.
type record struct {
	ID     string `json:"_id"`
	Rev    string `json:"_rev,omitempty"`
	Target string `json:"target"`
	// Results has the numbers of the runs that have stored a result. A note after an error overwrites them.
	Results []int  `json:"results,omitempty"`
	Note    string `json:"note,omitempty"`
}

// statusError is an unexpected response of CouchDB or a sidecar.
type statusError struct{ harness.Response }

func (e statusError) Error() string { return fmt.Sprintf("status %d, %.200q", e.Code, e.Body) }

// save changes the document of a job. It tries to create the document first, so that an outage meets a write, not a read.
func save(w *harness.World, couch string, j *job, lease string, change func(*record)) error {
	doc := record{ID: fmt.Sprint(j.number), Target: j.target}
	for {
		change(&doc)
		body, err := json.Marshal(doc)
		if err != nil {
			return err
		}
		response, err := put(w, "http://"+couch+"/"+w.DB+"/"+doc.ID, lease, body)
		if err == nil && response.Code == http.StatusConflict {
			response, err = w.Do("http://"+couch, http.MethodGet, "/"+doc.ID, "")
		}
		switch {
		case err != nil || response.Code == http.StatusCreated:
			return err
		case response.Code != http.StatusOK:
			return statusError{response}
		}
		doc = record{}
		if err := json.Unmarshal([]byte(response.Body), &doc); err != nil {
			return err
		}
	}
}

// put stores a document, and names its lease unless that is empty.
func put(w *harness.World, url, lease string, body []byte) (harness.Response, error) {
	r, err := http.NewRequest(http.MethodPut, url, bytes.NewReader(body))
	if err != nil {
		return harness.Response{}, err
	}
	w.SetCredentials(r)
	r.Header.Set("Content-Type", "application/json")
	if lease != "" {
		r.Header.Set("Fencerider-Lease", lease)
	}
	return w.Send(r)
}
