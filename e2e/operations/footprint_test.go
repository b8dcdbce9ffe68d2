package operations

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// Bytes that a job may leave in the lease store for longer than five minutes, as in
// docs/sizing.md#what-uses-valkeys-memory.
const (
	rowBytes          = 600 // of the history, which keeps 20 rows for each target
	keyedWriteBytes   = 1000
	keyedMessageBytes = 300
)

// measuredJob is a delivered job of the target "a".
type measuredJob struct {
	*testing.T
	s *harness.Sidecar
	k *harness.Worker
	d amqp091.Delivery
}

// request sends a request that must succeed. header has names and values.
func (j measuredJob) request(method, path, body string, header ...string) harness.Response {
	j.Helper()
	r, err := http.NewRequest(method, "http://"+j.s.Couch+"/"+j.s.World.DB+path, strings.NewReader(body))
	require.NoError(j, err)
	j.s.World.SetCredentials(r)
	r.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	a, err := j.s.World.Send(r)
	require.NoError(j, err)
	require.Less(j, a.Code, http.StatusMultipleChoices, "%+v", a)
	return a
}

// create writes a new document, and returns its path and revision.
func (j measuredJob) create(header ...string) (path, rev string) {
	path = "/" + leaseclient.NewID("d")
	return path, fmt.Sprint(j.request(http.MethodPut, path, `{"target":"a"}`, header...).JSON()["rev"])
}

func (j measuredJob) publish(m amqp091.Publishing, mandatory bool) {
	j.Helper()
	if m.Headers == nil {
		m.Headers = amqp091.Table{}
	}
	m.Headers["target"] = "a"
	confirm, err := j.k.Channel.PublishWithDeferredConfirm("", j.s.World.Queue, mandatory, false, m)
	require.NoError(j, err)
	require.True(j, confirm.Wait(), "the confirm")
}

func (j measuredJob) plain() {
	j.create()
	j.publish(amqp091.Publishing{}, false)
}

// TestJobFootprintUnderEveryOption keeps the sizing true. With -v it prints the figures.
func TestJobFootprintUnderEveryOption(t *testing.T) {
	t.Parallel()
	const jobs = 8
	for name, tc := range map[string]struct {
		rule  []string
		work  func(measuredJob)
		nack  bool
		extra int64
	}{
		"the defaults": {work: measuredJob.plain},
		"the choices of version 1": {
			rule: []string{"on_conflict: requeue", "on_loss: close", "per_target: many", "unidentified: return", "lost_job: ends_with_channel"},
			work: measuredJob.plain,
		},
		"a named lease, with retries": {
			rule: []string{"lost_job: names_lease", "retry_and_reply: with_job", "unidentified: dead_letter", "look_ahead: 0"},
			work: func(j measuredJob) {
				lease := fmt.Sprint(j.d.Headers["x-fencerider-job-lease"])
				j.create("Fencerider-Lease", lease)
				j.publish(amqp091.Publishing{Headers: amqp091.Table{"x-fencerider-lease": lease}}, false)
			},
		},
		"a rejected job": {work: measuredJob.plain, nack: true},
		"every kind of write": {work: func(j measuredJob) {
			j.request(http.MethodPost, "/_bulk_docs", `{"docs":[{"target":"a"},{"target":"a"}]}`)
			j.request(http.MethodPost, "", `{"target":"a"}`)
			path, rev := j.create()
			j.request("COPY", path, "", "Destination", leaseclient.NewID("d"))
			attached := j.request(http.MethodPut, path+"/file?rev="+rev, "text", "Content-Type", "text/plain")
			j.request(http.MethodDelete, fmt.Sprint(path, "?rev=", attached.JSON()["rev"]), "")
		}},
		"every kind of message": {work: func(j measuredJob) {
			user := j.s.World.WorkerAMQP().User.Username()
			j.publish(amqp091.Publishing{MessageId: leaseclient.NewID("m"), UserId: user, DeliveryMode: amqp091.Persistent}, true)
			j.publish(amqp091.Publishing{Body: make([]byte, 300_000), Expiration: "60000"}, false)
		}},
		"a write with a key": {
			work: func(j measuredJob) { j.create("Idempotency-Key", leaseclient.NewID("key")) }, extra: keyedWriteBytes,
		},
		"a message with a key": {
			work: func(j measuredJob) { j.publish(harness.IdempotentMessage(leaseclient.NewID("m")), false) }, extra: keyedMessageBytes,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			w.WithJobs(tc.rule...)
			s := w.Start("guarded", "FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_ARRIVAL_BOUND=30s")
			s.WaitReady()
			k := s.Worker()
			work := func(n int) int64 {
				for range n {
					w.QueueJobs("a")
					ch, deliveries := harness.StartConsumer(s, w.Queue+"-jobs", 1)
					d := harness.Receive(t, "the job", deliveries)
					tc.work(measuredJob{t, s, k, d})
					if tc.nack {
						require.NoError(t, d.Reject(false))
					} else {
						require.NoError(t, d.Ack(false))
					}
					w.WaitForRelease("a")
					require.NoError(t, ch.Close())
				}
				return w.LongLivedBytes()
			}
			before := work(1)
			each := (work(jobs) - before) / jobs
			t.Logf("the first job leaves %d bytes, each further one %d", before, each)
			assert.LessOrEqual(t, each, rowBytes+tc.extra, "bytes that a job leaves")
			reg, err := registry.Open(registry.Options{Couch: client.New(w.Couch, client.Options{}), Namespace: w.Namespace})
			require.NoError(t, err)
			defer func() { _ = reg.Close() }()
			entries, _, err := reg.Page(t.Context(), "", 1)
			require.NoError(t, err)
			assert.Empty(t, entries, "registry entries")
		})
	}
}
