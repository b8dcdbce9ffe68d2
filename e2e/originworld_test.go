package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// pipeline has a scanner that publishes results, and workers that store them. Results and copies wait in the world's queue, so
// that a test decides in which order they are stored.
type pipeline struct {
	*harness.World
	scanner *harness.Sidecar
}

const scannerPolicy = `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: scanner}
rabbit:
  acks: [{queue: "*-scans", identity: {target_id: "{body.host}"}, acquire: on_delivery}]
  rules: [{exchange: "", identity: {target_id: "{body.host}"}}]`

const storerPolicy = `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: storer}
rabbit:
  acks: [{queue: "*-results", identity: {target_id: "{body.key}"}, acquire: on_delivery, retry_and_reply: with_job}]
  rules: [{exchange: "", identity: {target_id: "{body.key}"}, acquire: on_write}]
couch:
  rules: [{database: "*", identity: {target_id: "{doc.key}"}, acquire: on_write, origin: ordered}]`

func newPipeline(t *testing.T) *pipeline {
	t.Helper()
	p := &pipeline{World: harness.NewWorld(t)}
	p.scanner = p.startWith(scannerPolicy)
	return p
}

// policyFile returns the setting for a policy.
func (p *pipeline) policyFile(policy string) string {
	path := filepath.Join(p.T.TempDir(), "policy.yaml")
	harness.MustWrite(p.T, path, policy)
	return "FENCERIDER_POLICY_FILE=" + path
}

func (p *pipeline) startWith(policy string, settings ...string) *harness.Sidecar {
	p.T.Helper()
	s := p.Start("guarded", append([]string{p.policyFile(policy), "FENCERIDER_TTL_DEFAULT=1m"}, settings...)...)
	s.WaitReady()
	return s
}

// consumer is a worker with a queue of its own.
type consumer struct {
	*harness.Worker
	sidecar *harness.Sidecar
	queue   string
	jobs    <-chan amqp091.Delivery
}

func (p *pipeline) consume(s *harness.Sidecar, suffix string) *consumer {
	p.T.Helper()
	c := &consumer{Worker: s.Worker(), sidecar: s, queue: leaseclient.NewID("q") + suffix}
	_, err := p.Channel.QueueDeclare(c.queue, true, false, false, false, nil)
	require.NoError(p.T, err)
	p.T.Cleanup(func() { _, _ = p.Channel.QueueDelete(c.queue, false, false, false) })
	c.jobs, err = c.Channel.Consume(c.queue, "", false, false, false, false, nil)
	require.NoError(p.T, err)
	return c
}

// startStoringWorker starts a sidecar with the policy of a storing worker, and that worker.
func (p *pipeline) startStoringWorker(settings ...string) *consumer {
	p.T.Helper()
	return p.consume(p.startWith(storerPolicy, settings...), "-results")
}

// take puts a message into the worker's queue, and returns it as the worker's job.
func (c *consumer) take(m amqp091.Publishing) amqp091.Delivery {
	c.T.Helper()
	require.NoError(c.T, c.World.Channel.Publish("", c.queue, false, false, m))
	return harness.Receive(c.T, "a job", c.jobs)
}

// send publishes a message through the worker's sidecar, and returns it as the broker has it.
func (c *consumer) send(m amqp091.Publishing) amqp091.Publishing {
	c.T.Helper()
	confirm, err := c.Channel.PublishWithDeferredConfirm("", c.World.Queue, false, false, m)
	require.NoError(c.T, err)
	require.True(c.T, confirm.Wait(), "the message is confirmed")
	arrived := c.World.DrainQueue()
	require.Len(c.T, arrived, 1)
	return unchanged(arrived[0])
}

// unchanged returns a copy of a delivery.
func unchanged(d amqp091.Delivery) amqp091.Publishing {
	return amqp091.Publishing{Headers: d.Headers, MessageId: d.MessageId, Body: d.Body}
}

// scan runs the scanner once for a host. It returns one result for each document, with the given value.
func (p *pipeline) scan(host, value string, documents ...string) map[string]amqp091.Publishing {
	p.T.Helper()
	c, results := p.consume(p.scanner, "-scans"), map[string]amqp091.Publishing{}
	job := c.take(amqp091.Publishing{Body: fmt.Appendf(nil, `{"host":%q}`, host)})
	for _, id := range documents {
		results[id] = c.send(amqp091.Publishing{Body: fmt.Appendf(nil, `{"_id":%q,"key":%[1]q,"host":%q,"value":%q}`, id, host, value)})
	}
	require.NoError(p.T, job.Ack(false))
	require.NoError(p.T, c.Conn.Close())
	return results
}

// twoScans returns the results of two runs for one host, with the values "old" and "new".
func (p *pipeline) twoScans(documents ...string) (old, later map[string]amqp091.Publishing) {
	p.T.Helper()
	return p.scan("a", "old", documents...), p.scan("a", "new", documents...)
}

// request sends a request about the world's database through the worker's sidecar. headers has names and values.
func (c *consumer) request(method, path, body string, headers ...string) (harness.Response, error) {
	r, err := http.NewRequest(method, "http://"+c.sidecar.Couch+"/"+c.World.DB+path, strings.NewReader(body))
	if err != nil {
		return harness.Response{}, err
	}
	r.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	c.World.SetCredentials(r)
	return c.World.Send(r)
}

// outcome is [consumer.request], and returns "stored" or the code of the refusal.
func (c *consumer) outcome(method, path, body string, headers ...string) string {
	c.T.Helper()
	a, err := c.request(method, path, body, headers...)
	require.NoError(c.T, err)
	if a.Code < http.StatusMultipleChoices {
		return "stored"
	}
	require.Equal(c.T, http.StatusForbidden, a.Code, a.Body)
	return a.Header.Get("Fencerider-Code")
}

// revision reads the revision of a document through the sidecar; empty if there is none.
func (c *consumer) revision(id string) string {
	c.T.Helper()
	a, err := c.request(http.MethodGet, "/"+id, "")
	require.NoError(c.T, err)
	rev, _ := a.JSON()["_rev"].(string)
	return rev
}

// revised returns a document with the revision that it must replace.
func (c *consumer) revised(doc []byte) string {
	c.T.Helper()
	var named struct {
		ID string `json:"_id"`
	}
	require.NoError(c.T, json.Unmarshal(doc, &named))
	if rev := c.revision(named.ID); rev != "" {
		return fmt.Sprintf(`{"_rev":%q,%s`, rev, doc[1:])
	}
	return string(doc)
}

// write replaces a document, and returns the outcome.
func (c *consumer) write(doc []byte, headers ...string) string {
	c.T.Helper()
	return c.outcome(http.MethodPost, "", c.revised(doc), headers...)
}

// duringJob takes a message, makes a write, and acknowledges the job. It returns the outcome of the write.
func (c *consumer) duringJob(m amqp091.Publishing, write func() string) string {
	c.T.Helper()
	job := c.take(m)
	outcome := write()
	require.NoError(c.T, job.Ack(false))
	return outcome
}

// store does the jobs of some results, and returns the outcomes of their writes.
func (c *consumer) store(results ...amqp091.Publishing) string {
	c.T.Helper()
	var outcomes []string
	for _, m := range results {
		outcomes = append(outcomes, c.duringJob(m, func() string { return c.write(m.Body) }))
	}
	return strings.Join(outcomes, ", ")
}

// value returns the value that CouchDB holds in a document; empty if there is none.
func (p *pipeline) value(id string) string {
	p.T.Helper()
	a, err := p.Do(p.CouchURLWithoutAuth(), http.MethodGet, "/"+id, "")
	require.NoError(p.T, err)
	value, _ := a.JSON()["value"].(string)
	return value
}

// stampOf returns the stamp that CouchDB holds in a document.
func (p *pipeline) stampOf(id string) fence.Stamp {
	p.T.Helper()
	raw, err := json.Marshal(p.Get(id)["fence"])
	require.NoError(p.T, err)
	stamp, err := fence.ParseDocument(raw)
	require.NoError(p.T, err)
	return stamp
}
