package harness

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// PipelineWorker is a worker with a queue of its own.
type PipelineWorker struct {
	*Worker
	Sidecar  *Sidecar
	JobQueue string
	Jobs     <-chan amqp091.Delivery
}

// Unchanged returns a copy of a delivery.
func Unchanged(d amqp091.Delivery) amqp091.Publishing {
	return amqp091.Publishing{Headers: d.Headers, MessageId: d.MessageId, Body: d.Body}
}

// Take puts a message into the worker's queue, and returns it as the worker's job.
func (c *PipelineWorker) Take(m amqp091.Publishing) amqp091.Delivery {
	c.T.Helper()
	require.NoError(c.T, c.World.Channel.Publish("", c.JobQueue, false, false, m))
	return Receive(c.T, "a job", c.Jobs)
}

// SendMessage publishes a message through the worker's sidecar, and returns it as the broker has it.
func (c *PipelineWorker) SendMessage(m amqp091.Publishing) amqp091.Publishing {
	c.T.Helper()
	confirm, err := c.Channel.PublishWithDeferredConfirm("", c.World.Queue, false, false, m)
	require.NoError(c.T, err)
	require.True(c.T, confirm.Wait(), "the message is confirmed")
	arrived := c.World.DrainQueue()
	require.Len(c.T, arrived, 1)
	return Unchanged(arrived[0])
}

// Request sends a request about the world's database through the worker's sidecar. headers has names and values.
func (c *PipelineWorker) Request(method, path, body string, headers ...string) (Response, error) {
	r, err := http.NewRequest(method, "http://"+c.Sidecar.Couch+"/"+c.World.DB+path, strings.NewReader(body))
	if err != nil {
		return Response{}, err
	}
	r.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	c.World.SetCredentials(r)
	return c.World.Send(r)
}

// Outcome is [consumer.request], and returns "stored" or the code of the refusal.
func (c *PipelineWorker) Outcome(method, path, body string, headers ...string) string {
	c.T.Helper()
	a, err := c.Request(method, path, body, headers...)
	require.NoError(c.T, err)
	if a.Code < http.StatusMultipleChoices {
		return "stored"
	}
	require.Equal(c.T, http.StatusForbidden, a.Code, a.Body)
	return a.Header.Get("Fencerider-Code")
}

// Revision reads the revision of a document through the sidecar; empty if there is none.
func (c *PipelineWorker) Revision(id string) string {
	c.T.Helper()
	a, err := c.Request(http.MethodGet, "/"+id, "")
	require.NoError(c.T, err)
	rev, _ := a.JSON()["_rev"].(string)
	return rev
}

// Revised returns a document with the revision that it must replace.
func (c *PipelineWorker) Revised(doc []byte) string {
	c.T.Helper()
	var named struct {
		ID string `json:"_id"`
	}
	require.NoError(c.T, json.Unmarshal(doc, &named))
	if rev := c.Revision(named.ID); rev != "" {
		return fmt.Sprintf(`{"_rev":%q,%s`, rev, doc[1:])
	}
	return string(doc)
}

// WriteDocument replaces a document, and returns the outcome.
func (c *PipelineWorker) WriteDocument(doc []byte, headers ...string) string {
	c.T.Helper()
	return c.Outcome(http.MethodPost, "", c.Revised(doc), headers...)
}

// DuringJob takes a message, makes a write, and acknowledges the job. It returns the outcome of the write.
func (c *PipelineWorker) DuringJob(m amqp091.Publishing, write func() string) string {
	c.T.Helper()
	job := c.Take(m)
	outcome := write()
	require.NoError(c.T, job.Ack(false))
	return outcome
}

// StoreResults does the jobs of some results, and returns the outcomes of their writes.
func (c *PipelineWorker) StoreResults(results ...amqp091.Publishing) string {
	c.T.Helper()
	var outcomes []string
	for _, m := range results {
		outcomes = append(outcomes, c.DuringJob(m, func() string { return c.WriteDocument(m.Body) }))
	}
	return strings.Join(outcomes, ", ")
}

// Forward sends a job's body to another queue, under a new id.
func (c *PipelineWorker) Forward(m amqp091.Publishing) amqp091.Publishing {
	c.T.Helper()
	job := c.Take(m)
	m = c.SendMessage(amqp091.Publishing{MessageId: leaseclient.NewID("event"), Body: job.Body})
	require.NoError(c.T, job.Ack(false))
	return m
}
