package e2e

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// startWithUnleasedWrites starts a sidecar whose jobs, messages and documents name their target in the field t.
func startWithUnleasedWrites(t *testing.T, w *harness.World) *harness.Sidecar {
	t.Helper()
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, `version: 2
unleased_writes: pass
couch: {rules: [{database: "*", documents: "hand-*", lease: in_hand}, {database: "*", identity: {target_id: "{doc.t}"}}]}
rabbit:
  rules: [{exchange: "", identity: {target_id: "{body.t}"}}]
  acks: [{queue: "*-jobs", identity: {target_id: "{body.t}"}, acquire: on_delivery}]`)
	s := w.Start("guarded", "FENCERIDER_TTL_DEFAULT=1m", "FENCERIDER_LEND_WAIT=2s", "FENCERIDER_ARRIVAL_BOUND=20s")
	s.WaitReady()
	return s
}

// acceptedWrites makes a write of each kind for a target, and returns the kinds that the servers hold afterwards.
func acceptedWrites(t *testing.T, s *harness.Sidecar, target string) (arrived []string) {
	t.Helper()
	w, body := s.World, fmt.Sprintf(`{"t":%q}`, target)
	for kind, doc := range map[string]string{"put": body, "keyless": `{}`, "hand": `{}`} {
		_, err := s.Put(kind+"-"+target, doc)
		require.NoError(t, err)
	}
	_, err := w.Do("http://"+s.Couch, http.MethodPost, "/_bulk_docs", fmt.Sprintf(`{"docs":[{"_id":"bulk-%s","t":%[1]q}]}`, target))
	require.NoError(t, err)
	confirm, err := s.Worker().Channel.PublishWithDeferredConfirm("", w.Queue, false, false, amqp091.Publishing{Body: []byte(body)})
	require.NoError(t, err)
	confirm.Wait()

	for _, kind := range []string{"put", "keyless", "hand", "bulk"} {
		stored, err := w.Do(w.CouchURLWithoutAuth(), http.MethodGet, "/"+kind+"-"+target, "")
		require.NoError(t, err)
		if stored.Code == http.StatusOK {
			arrived = append(arrived, kind)
		}
	}
	if len(w.DrainQueue()) > 0 {
		arrived = append(arrived, "message")
	}
	return arrived
}

func TestWritesOfAJobWithoutALeaseArrive(t *testing.T) {
	t.Parallel()
	all := []string{"put", "keyless", "hand", "bulk", "message"}
	for name, queue := range map[string]string{"a job without a key": "-jobs", "a queue without a rule": "-mails"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			s, other := startWithUnleasedWrites(t, w), startWithUnleasedWrites(t, w)
			require.Empty(t, acceptedWrites(t, s, "early"), "without any job")

			harness.TakeFromNewQueue(t, s, queue, `{}`)
			assert.Equal(t, all, acceptedWrites(t, s, "free"))
			assert.Contains(t, w.Get("put-free"), "fence", "a document of a free target gets a lease")

			harness.TakeFromNewQueue(t, other, "-long-jobs", `{"t":"busy"}`)
			assert.Equal(t, all, acceptedWrites(t, s, "busy"), "while another replica keeps the target")
		})
	}
}

func TestRevokedAttemptIsFencedAlongsideAJobWithoutALease(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := startWithUnleasedWrites(t, w)
	harness.TakeFromNewQueue(t, s, "-keyless-jobs", `{}`)
	job := harness.TakeFromNewQueue(t, s, "-jobs", `{"t":"revoked"}`)
	require.NoError(t, job.Acknowledger.(*amqp091.Channel).Cancel(job.ConsumerTag, false))

	w.InvalidateLease(w.Inspect(job.Headers["x-fencerider-job-lease"].(string)).Identity, leaseclient.StateRevoked)
	first, err := s.Put("first", `{"t":"revoked"}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusForbidden, first.Code)
	leasetest.Eventually(t, "the stale attempt is requeued", func() bool { return w.QueueDepth(w.Queue+"-jobs") == 1 })

	assert.Empty(t, acceptedWrites(t, s, "revoked"))
}

func TestFailedWriteRetriesOnlyItsOwnJobAlongsideAJobWithoutALease(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, `version: 2
unleased_writes: pass
couch: {rules: [{database: "*", identity: {target_id: "{doc.t}"}}]}
rabbit: {acks: [{queue: "*-jobs", identity: {target_id: "{body.t}"}, acquire: on_delivery}]}`)
	couch, url := harness.Link(t, w.Couch)
	s := w.Start("plain", "FENCERIDER_COUCHDB_URL="+url, "FENCERIDER_REGISTRY_URL="+w.Couch.String(), "FENCERIDER_TTL_DEFAULT=1m")
	s.WaitReady()
	harness.TakeFromNewQueue(t, s, "-keyless-jobs", `{}`)
	saves := harness.TakeFromNewQueue(t, s, "-first-jobs", `{"t":"saves-a-result"}`)
	mails := harness.TakeFromNewQueue(t, s, "-second-jobs", `{"t":"sends-a-mail"}`)

	couch.SetDown(true)
	answer, err := s.Put("result", `{"t":"saves-a-result"}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusServiceUnavailable, answer.Code)
	require.NoError(t, saves.Ack(false))
	require.NoError(t, mails.Ack(false))

	logs := func(message, target string) bool { return strings.Contains(s.Logs(), message+`","target_id":"`+target) }
	leasetest.Eventually(t, "both runs have ended", func() bool { return logs("lease ended", "saves-a-result") && logs("lease ended", "sends-a-mail") })
	assert.True(t, logs("job will be retried", "saves-a-result"), "the job that has written runs again")
	assert.False(t, logs("job will be retried", "sends-a-mail"), "the other job runs again")
}

func TestJobOfAnExpiringQueueDropsNoResultSilently(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := startWithUnleasedWrites(t, w)
	lost := harness.TakeFromNewQueue(t, s, "-jobs", `{"t":"lost"}`)
	require.NoError(t, lost.Acknowledger.(*amqp091.Channel).Close())
	harness.WaitForJobStatus(s, "may still be running")

	ch, queue := s.Worker().Channel, w.Queue+"-nightly"
	_, err := ch.QueueDeclare(queue, true, false, false, false, amqp091.Table{"x-expires": int32(120_000)})
	require.NoError(t, err)
	jobs, err := ch.Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, w.Channel.Publish("", queue, false, false, amqp091.Publishing{}))
	job := harness.Receive(t, "the nightly job", jobs)

	leasetest.Eventually(t, "a write is refused as the stale attempt's", func() bool {
		answer, err := s.Put(leaseclient.NewID("hand-report"), `{}`)
		return err == nil && answer.Code == http.StatusForbidden
	})
	require.NoError(t, job.Ack(false))

	require.NoError(t, ch.Qos(1, 0, false), "the sidecar has the acknowledgement")
	assert.InDelta(t, 1, s.Metric(`fencerider_alerts_total{kind="lost_result"}`), 0)
}

// A private queue carries replies or events for as long as the worker runs. One such message must
// not let late writes pass for the rest of that time.
func TestPrivateQueueLetsWritesPassOnlyAroundItsMessages(t *testing.T) {
	t.Parallel()
	for name, isExclusive := range map[string]bool{"named by the broker": false, "exclusive": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			s := startWithUnleasedWrites(t, w)
			worker, queue := s.Worker().Channel, map[bool]string{true: w.Queue + "-replies"}[isExclusive]
			declared, err := worker.QueueDeclare(queue, !isExclusive, true, isExclusive, false, nil)
			require.NoError(t, err)
			replies, err := worker.Consume(declared.Name, "", false, false, false, false, nil)
			require.NoError(t, err)
			require.NoError(t, w.Channel.Publish("", declared.Name, false, false, amqp091.Publishing{}))

			reply := harness.Receive(t, "a reply", replies)
			assert.NotEmpty(t, acceptedWrites(t, s, "during"))
			require.NoError(t, reply.Ack(false))

			leasetest.Eventually(t, "writes are refused again", func() bool {
				response, err := s.Put(leaseclient.NewID("late"), `{}`)
				return err == nil && response.Code == http.StatusForbidden
			})
			assert.Empty(t, acceptedWrites(t, s, "after"))
		})
	}
}
