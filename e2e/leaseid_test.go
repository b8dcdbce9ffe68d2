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

// startAcquiringOnWrite starts a sidecar whose jobs may write for any target, which they name in the field t.
func startAcquiringOnWrite(t *testing.T, w *harness.World) *harness.Sidecar {
	t.Helper()
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, `version: 2
couch: {rules: [{database: "*", identity: {target_id: "{doc.t}"}, acquire: on_write}]}
rabbit:
  rules: [{exchange: "", identity: {target_id: "{body.t}"}, acquire: on_write}]
  acks: [{queue: "*-jobs", identity: {target_id: "{body.t}"}, acquire: on_delivery, retry_and_reply: with_job, lost_job: names_lease}]`)
	s := w.Start("plain", "FENCERIDER_TTL_DEFAULT=1m")
	s.WaitReady()
	return s
}

// acceptedWritesWithLeaseID makes writes of each kind for a target under a job's lease, and returns the kinds that the servers
// hold afterwards. The messages have all fields of the job, as a retry does.
func acceptedWritesWithLeaseID(t *testing.T, s *harness.Sidecar, job amqp091.Delivery, target string) (arrived []string) {
	t.Helper()
	w, lease := s.World, job.Headers["x-fencerider-job-lease"].(string)
	id := leaseclient.NewID("doc")
	document := func(kind string) string { return fmt.Sprintf(`{"_id":"%s-%s","t":%q}`, kind, id, target) }
	for path, body := range map[string]string{"": document("post"), "/_bulk_docs": `{"docs":[` + document("bulk") + `,{"t":"third"}]}`} {
		r, err := http.NewRequest(http.MethodPost, "http://"+s.Couch+"/"+w.DB+path, strings.NewReader(body))
		require.NoError(t, err)
		r.Header = http.Header{"Content-Type": {"application/json"}, "Fencerider-Lease": {lease}}
		w.SetCredentials(r)
		_, err = w.Send(r)
		require.NoError(t, err)
	}
	for _, kind := range []string{"first", "second"} {
		confirm, err := s.Worker().Channel.PublishWithDeferredConfirm("", w.Queue, false, false, withLeaseID(job, document(kind)))
		require.NoError(t, err)
		confirm.Wait()
	}

	for _, kind := range []string{"post", "bulk"} {
		stored, err := w.Do(w.CouchURLWithoutAuth(), http.MethodGet, "/"+kind+"-"+id, "")
		require.NoError(t, err)
		if stored.Code == http.StatusOK {
			arrived = append(arrived, kind)
		}
	}
	for range w.DrainQueue() {
		arrived = append(arrived, "message")
	}
	return arrived
}

func TestWriteWithLeaseIDIsCheckedAgainstThatLease(t *testing.T) {
	t.Parallel()
	all := []string{"post", "bulk", "message", "message"}
	w := harness.NewWorld(t)
	s := startAcquiringOnWrite(t, w)
	lost := harness.TakeFromNewQueue(t, s, "-jobs", `{"t":"own"}`)

	require.NoError(t, lost.Acknowledger.(*amqp091.Channel).Close())
	again, err := s.Worker().Channel.Consume(w.Queue+"-jobs", "", false, false, false, false, nil)
	require.NoError(t, err)
	second := harness.Receive(t, "the retry", again)

	for _, target := range []string{"own", "other"} {
		assert.Empty(t, acceptedWritesWithLeaseID(t, s, lost, target), "the stale attempt writes for the target %s", target)
		assert.Equal(t, all, acceptedWritesWithLeaseID(t, s, second, target), "the retry writes for the target %s", target)
	}

	require.NoError(t, second.Ack(false))
	harness.TakeFromNewQueue(t, startAcquiringOnWrite(t, w), "-later-jobs", `{"t":"own"}`)
	assert.NotContains(t, s.Logs(), "lost_result")
	assert.Empty(t, acceptedWritesWithLeaseID(t, s, second, "own"), "the acknowledged run writes beside the next job")
}

func TestLeaseIDInTheWrongHeaderIsLogged(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := startAcquiringOnWrite(t, w)
	job := harness.TakeFromNewQueue(t, s, "-jobs", `{"t":"own"}`)
	lease := job.Headers["x-fencerider-job-lease"].(string)

	// The first message has all headers of its job, which is no mistake.
	for _, headers := range []amqp091.Table{job.Headers, {"Fencerider-Lease": lease}} {
		confirm, err := s.Worker().Channel.PublishWithDeferredConfirm("", w.Queue, false, false, amqp091.Publishing{Headers: headers, Body: job.Body})
		require.NoError(t, err)
		require.True(t, confirm.Wait())
	}
	r, err := http.NewRequest(http.MethodPut, "http://"+s.Couch+"/"+w.DB+"/result", strings.NewReader(`{"t":"own"}`))
	require.NoError(t, err)
	r.Header.Set("X-Fencerider-Lease", lease)
	w.SetCredentials(r)
	_, err = w.Send(r)
	require.NoError(t, err)

	leasetest.Eventually(t, "the log names the header of requests", func() bool { return strings.Contains(s.Logs(), "use the Fencerider-Lease header") })
	assert.Regexp(t, `send it in x-fencerider-lease.*"header":"Fencerider-Lease"`, s.Logs())
}

func TestRetryMessageWithLeaseIDPassesAfterTheAck(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s, other := startAcquiringOnWrite(t, w), startAcquiringOnWrite(t, w)
	job := harness.TakeFromNewQueue(t, s, "-jobs", `{"t":"own"}`)
	require.NoError(t, job.Ack(false))
	harness.TakeFromNewQueue(t, other, "-later-jobs", `{"t":"own"}`)

	confirm, err := s.Worker().Channel.PublishWithDeferredConfirm("", w.Queue, false, false, withLeaseID(job, string(job.Body)))

	require.NoError(t, err)
	require.True(t, confirm.Wait(), "the retry is confirmed")
	harness.RequireOnlyResult(w, string(job.Body))
}

// withLeaseID returns a message that names the lease of a job.
func withLeaseID(job amqp091.Delivery, body string) amqp091.Publishing {
	return amqp091.Publishing{Headers: amqp091.Table{"x-fencerider-lease": job.Headers["x-fencerider-job-lease"]}, Body: []byte(body)}
}

func TestOpenTransactionLetsNoStaleAttemptWrite(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := startAcquiringOnWrite(t, w)
	a, b := harness.TakeFromNewQueue(t, s, "-a-jobs", `{"t":"a"}`), harness.TakeFromNewQueue(t, s, "-b-jobs", `{"t":"b"}`)
	tx, err := s.Worker().Conn.Channel()
	require.NoError(t, err)
	require.NoError(t, tx.Tx())
	require.NoError(t, tx.Publish("", w.Queue, false, false, withLeaseID(a, `{"t":"b","from":"a"}`)))
	require.NoError(t, tx.Qos(1, 0, false), "the sidecar has the message")

	require.NoError(t, b.Acknowledger.(*amqp091.Channel).Close())
	assert.Empty(t, acceptedWritesWithLeaseID(t, s, b, "b"), "the transaction keeps the lease of a stale attempt")

	require.NoError(t, a.Acknowledger.(*amqp091.Channel).Close())
	require.ErrorContains(t, tx.TxCommit(), "lease_lost")
	assert.Empty(t, w.DrainQueue(), "the transaction's own run is lost")
}
