package harness

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// Pipeline has a scanner that publishes results, and workers that store them. Results and copies wait in the world's queue, so
// that a test decides in which order they are stored.
type Pipeline struct {
	*World
	Scanner *Sidecar
}

// ScannerPolicy is the policy of a [Pipeline]'s scanner.
const ScannerPolicy = `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: scanner}
rabbit:
  acks: [{queue: "*-scans", identity: {target_id: "{body.host}"}, acquire: on_delivery}]
  rules: [{exchange: "", identity: {target_id: "{body.host}"}}]`

// StorerPolicy is the policy of the workers that store a [Pipeline]'s results.
const StorerPolicy = `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: storer}
rabbit:
  acks: [{queue: "*-results", identity: {target_id: "{body.key}"}, acquire: on_delivery, retry_and_reply: with_job}]
  rules: [{exchange: "", identity: {target_id: "{body.key}"}, acquire: on_write}]
couch:
  rules: [{database: "*", identity: {target_id: "{doc.key}"}, acquire: on_write, origin: ordered}]`

// NewPipeline creates a world, and starts the sidecar of its scanner.
func NewPipeline(t *testing.T) *Pipeline {
	t.Helper()
	p := &Pipeline{World: NewWorld(t)}
	p.Scanner = p.StartSidecar(ScannerPolicy)
	return p
}

// PolicyFile returns the setting for a policy.
func (p *Pipeline) PolicyFile(policy string) string {
	path := filepath.Join(p.T.TempDir(), "policy.yaml")
	MustWrite(p.T, path, policy)
	return "FENCERIDER_POLICY_FILE=" + path
}

// StartSidecar starts a sidecar with the text of a policy, and waits until it is ready.
func (p *Pipeline) StartSidecar(policy string, settings ...string) *Sidecar {
	p.T.Helper()
	s := p.Start("guarded", append([]string{p.PolicyFile(policy), "FENCERIDER_TTL_DEFAULT=1m"}, settings...)...)
	s.WaitReady()
	return s
}

// Consume connects a worker to a sidecar, and gives it a new queue whose name ends with suffix.
func (p *Pipeline) Consume(s *Sidecar, suffix string) *PipelineWorker {
	p.T.Helper()
	c := &PipelineWorker{Worker: s.Worker(), Sidecar: s, JobQueue: leaseclient.NewID("q") + suffix}
	_, err := p.Channel.QueueDeclare(c.JobQueue, true, false, false, false, nil)
	require.NoError(p.T, err)
	p.T.Cleanup(func() { _, _ = p.Channel.QueueDelete(c.JobQueue, false, false, false) })
	c.Jobs, err = c.Channel.Consume(c.JobQueue, "", false, false, false, false, nil)
	require.NoError(p.T, err)
	return c
}

// StartStoringWorker starts a sidecar with the policy of a storing worker, and that worker.
func (p *Pipeline) StartStoringWorker(settings ...string) *PipelineWorker {
	p.T.Helper()
	return p.Consume(p.StartSidecar(StorerPolicy, settings...), "-results")
}

// Scan runs the scanner once for a host. It returns one result for each document, with the given value.
func (p *Pipeline) Scan(host, value string, documents ...string) map[string]amqp091.Publishing {
	p.T.Helper()
	c, results := p.Consume(p.Scanner, "-scans"), map[string]amqp091.Publishing{}
	job := c.Take(amqp091.Publishing{Body: fmt.Appendf(nil, `{"host":%q}`, host)})
	for _, id := range documents {
		results[id] = c.SendMessage(amqp091.Publishing{Body: fmt.Appendf(nil, `{"_id":%q,"key":%[1]q,"host":%q,"value":%q}`, id, host, value)})
	}
	require.NoError(p.T, job.Ack(false))
	require.NoError(p.T, c.Conn.Close())
	return results
}

// TwoScans returns the results of two runs for one host, with the values "old" and "new".
func (p *Pipeline) TwoScans(documents ...string) (old, later map[string]amqp091.Publishing) {
	p.T.Helper()
	return p.Scan("a", "old", documents...), p.Scan("a", "new", documents...)
}

// Value returns the value that CouchDB holds in a document; empty if there is none.
func (p *Pipeline) Value(id string) string {
	p.T.Helper()
	a, err := p.Do(p.CouchURLWithoutAuth(), http.MethodGet, "/"+id, "")
	require.NoError(p.T, err)
	value, _ := a.JSON()["value"].(string)
	return value
}

// StampOf returns the stamp that CouchDB holds in a document.
func (p *Pipeline) StampOf(id string) fence.Stamp {
	p.T.Helper()
	raw, err := json.Marshal(p.Get(id)["fence"])
	require.NoError(p.T, err)
	stamp, err := fence.ParseDocument(raw)
	require.NoError(p.T, err)
	return stamp
}

// NextMessage waits for a message in the world's queue.
func (p *Pipeline) NextMessage() amqp091.Publishing {
	p.T.Helper()
	var arrived []amqp091.Delivery
	leasetest.Eventually(p.T, "a message arrives", func() bool { arrived = p.DrainQueue(); return len(arrived) > 0 })
	return Unchanged(arrived[0])
}

// CrashDuringWrite lets a new storing worker write one result and retry another. Its sidecar is killed when the lease store has accepted
// both, and neither is sent.
func (p *Pipeline) CrashDuringWrite(written, retried amqp091.Publishing, settings ...string) {
	p.T.Helper()
	c := p.StartStoringWorker(append(settings, "FENCERIDER_TTL_DEFAULT=8s", "FENCERIDER_SWEEP_INTERVAL=1m")...)
	doc := c.Revised(written.Body)
	c.Sidecar.ArmFailpoint("couch.after-begin")
	c.Sidecar.ArmFailpoint("rabbit.after-begin")
	c.Take(written)
	job := c.Take(retried)

	request := NewGroup(p.T)
	request.Go(func() { _, _ = c.Request(http.MethodPost, "", doc) })
	c.Sidecar.WaitForFailpoint("couch.after-begin")
	require.NoError(p.T, c.Channel.Publish("", p.Queue, false, false, Unchanged(job)))
	c.Sidecar.WaitForFailpoint("rabbit.after-begin")
	c.Sidecar.SignalAndWait(syscall.SIGKILL)
	request.Wait()
}
