package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// The tests in this file each follow one job through an event of docs/what-happens-when.md.

const orderDocument = `{"target":"order-7"}`

// requireRefusedAsStale checks that a write for order-7 is refused with lease_lost and isn't stored.
func requireRefusedAsStale(s *harness.Sidecar, id string) {
	t := s.World.T
	t.Helper()
	answer, err := s.Put(id, orderDocument)
	require.NoError(t, err)
	require.Equal(t, http.StatusForbidden, answer.Code, "%+v", answer)
	require.Equal(t, "lease_lost", answer.Header.Get("Fencerider-Code"))
	s.World.Direct(http.MethodGet, "/"+id, "", http.StatusNotFound)
}

func TestRejectedJobIsDeadLetteredAndKeepsItsEarlierWrites(t *testing.T) {
	t.Parallel()
	w := harness.WorldWithMaxRequeues(t, 100, nil)
	worker := harness.StartJobConsumer(w, "plain")
	job := worker.Receive("order-7", "ship", "bad")
	harness.SendJob(w, "order-7", "next")
	worker.MustPut("early", orderDocument)

	require.NoError(t, job.Reject(false))

	assert.Equal(t, "bad", harness.AwaitDeadLetter(w).MessageId)
	assert.Equal(t, "next", harness.AwaitJob(w, worker.Jobs).MessageId)
	worker.MustPut("next", orderDocument)
	harness.AssertTokenIncreased(w, "early", "next")
	harness.WaitForCommandOutput(worker.Sidecar, "failures", "rejected order-7", "id bad")
}

func TestJobThatIsAcknowledgedBeforeItsWorkDropsItsResult(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	worker := harness.StartJobConsumer(w, "plain")

	require.NoError(t, worker.Receive("order-7", "ship", "early").Ack(false))
	w.WaitForRelease("order-7")

	requireRefusedAsStale(worker.Sidecar, "result")
	leasetest.Eventually(t, "the alert is raised", func() bool { return harness.AlertsOfKind(worker.Sidecar, "lost_result") == 1 })

	// The sidecar can't tell a late write without a lease ID from a write of the key's next job.
	assert.Equal(t, "next", worker.Receive("order-7", "ship", "next").MessageId)
	worker.MustPut("result", orderDocument)
}

func TestJobThatAlwaysHangsBlocksItsKeyAndRaisesAnAlert(t *testing.T) {
	t.Parallel()
	w := harness.WorldWithMaxRequeues(t, 1, nil)
	worker := harness.StartJobConsumer(w, "plain", "FENCERIDER_JOB_TIMEOUT=1s")
	require.NoError(t, worker.Channel.Close())
	_, jobs := harness.StartConsumer(worker.Sidecar, w.Queue+"-jobs", 10)
	events := worker.Events()
	harness.WaitForEvent(t, events, "snapshot")
	harness.SendJob(w, "order-7", "hangs")
	harness.SendJob(w, "order-7", "next")

	// As with a client library, the worker stops each attempt that loses its lease, and requeues it.
	for range 2 {
		job := harness.AwaitJob(w, jobs)
		require.Equal(t, "hangs", job.MessageId)
		harness.WaitForEvent(t, events, "lease_lost")
		require.NoError(t, job.Nack(false, true))
	}

	assert.Equal(t, "hangs", harness.AwaitJob(w, jobs).MessageId)
	leasetest.Eventually(t, "the alert is raised", func() bool { return harness.AlertsOfKind(worker.Sidecar, "job_failing") == 1 })
	assert.Zero(t, w.QueueDepth(w.Queue), "timeouts don't count toward max_requeues")
}

func TestStalledWorkerCannotOverwriteTheWorkerThatTookOver(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	stalled := harness.StartJobConsumer(w, "plain", "FENCERIDER_JOB_TIMEOUT=2s")
	job := stalled.Receive("order-7", "ship", "job")
	// Without a consumer, the stalled worker can't receive the retry itself.
	require.NoError(t, stalled.Channel.Cancel(job.ConsumerTag, false))

	other := harness.StartJobConsumer(w, "plain")
	retry := harness.AwaitJob(w, other.Jobs)
	require.Equal(t, "job", retry.MessageId)
	other.MustPut("fresh", orderDocument)
	require.NoError(t, retry.Ack(false))

	requireRefusedAsStale(stalled.Sidecar, "stale")
	w.Direct(http.MethodGet, "/fresh", "", http.StatusOK)
	harness.WaitForCommandOutput(other.Sidecar, "failures", "repeated (time_exceeded) order-7")
}

func TestJobThatOutlastsTheGracePeriodIsRedeliveredAndNotCounted(t *testing.T) {
	t.Parallel()
	const neverFinishes = `trap '' TERM; echo runs; exec tail -f /dev/null`
	w := harness.WorldWithMaxRequeues(t, 1, nil)
	out := &harness.Output{}
	args := []string{"exec", "--grace", "300ms", "--", "sh", "-c", neverFinishes}
	old := harness.JobConsumer{Sidecar: w.StartWith("plain", out, args, "FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_ARRIVAL_BOUND=30s")}
	old.WaitForOutput(out, "runs")
	old.Channel, old.Jobs = harness.StartConsumer(old.Sidecar, w.Queue+"-jobs", 1)
	old.Receive("order-7", "ship", "long")
	old.MustPut("early", orderDocument)

	old.Signal(syscall.SIGTERM)
	require.Equal(t, 128+int(syscall.SIGKILL), old.WaitExitCode(), "the worker is killed")

	deployed := harness.StartJobConsumer(w, "plain")
	retry := harness.AwaitJob(w, deployed.Jobs)
	require.Equal(t, "long", retry.MessageId)
	assert.True(t, retry.Redelivered)
	harness.WaitForCommandOutput(deployed.Sidecar, "failures --all", "requeued (channel_closed) order-7", "id long")

	// The rule allows one requeue. If the deploy had counted too, the job would now be dead-lettered.
	require.NoError(t, retry.Nack(false, true))
	retry = harness.AwaitJob(w, deployed.Jobs)
	deployed.MustPut("retry", orderDocument)
	require.NoError(t, retry.Ack(false))

	w.WaitForRelease("order-7")
	harness.AssertTokenIncreased(w, "early", "retry")
	assert.Zero(t, w.QueueDepth(w.Queue), "dead-lettered jobs")
}

func TestJobIsRetriedAfterAStoreOutageThatOutlastsItsLease(t *testing.T) {
	t.Parallel()
	l := harness.NewFaultFixture(t, 10, "FENCERIDER_TTL_DEFAULT=5s")
	events := l.Events()
	harness.WaitForEvent(t, events, "snapshot")

	l.StoreLink.SetDown(true)
	harness.WaitForEvent(t, events, "lease_lost")
	assert.Contains(t, []int{http.StatusForbidden, http.StatusServiceUnavailable}, l.PutFields(`"state":"done"`))
	require.NoError(t, l.First.Ack(false))
	l.World.Direct(http.MethodGet, "/x", "", http.StatusNotFound)
	l.StoreLink.SetDown(false)

	retry := harness.ExpectNextJob(l.World, l.Jobs, 0)
	require.Equal(t, http.StatusCreated, l.PutFields(`"state":"done"`))
	require.NoError(t, retry.Ack(false))
	harness.ExpectNextJob(l.World, l.Jobs, 1)
	assert.Greater(t, l.World.DocumentToken("x"), uint64(1))
	assert.InDelta(t, 1, l.Metric(`fencerider_job_reruns_total{cause="lease_expired"}`), 0)
}

func TestJobThatIsRejectedAfterAFailedReadIsDeadLettered(t *testing.T) {
	t.Parallel()
	w := harness.WorldWithMaxRequeues(t, 100, nil)
	couch, url := harness.Link(t, w.Couch)
	worker := harness.StartJobConsumer(w, "plain", "FENCERIDER_COUCHDB_URL="+url, "FENCERIDER_REGISTRY_URL="+w.Couch.String())
	job := worker.Receive("order-7", "ship", "reader")
	harness.SendJob(w, "order-7", "next")

	couch.SetDown(true)
	read := harness.SendThrough(worker.Sidecar, http.MethodGet, "/order", "")
	require.Equal(t, "upstream_unavailable", read.Header.Get("Fencerider-Code"), "%+v", read)
	require.NoError(t, job.Reject(false))

	assert.Equal(t, "reader", harness.AwaitDeadLetter(w).MessageId)
	couch.SetDown(false)
	assert.Equal(t, "next", harness.AwaitJob(w, worker.Jobs).MessageId)
	harness.WaitForCommandOutput(worker.Sidecar, "failures", "rejected order-7", "id reader")
}

func TestJobIsNotRetriedAfterAValidationFunctionFails(t *testing.T) {
	t.Parallel()
	l := harness.NewFaultFixture(t, 1)
	const validation = `{"validate_doc_update":"function (doc) { if (doc._id == 'x') doc.a.b }"}`
	l.World.Direct(http.MethodPut, "/_design/v", validation, http.StatusCreated)

	require.Equal(t, http.StatusInternalServerError, l.PutFields(`"state":"done"`))
	require.NoError(t, l.First.Ack(false))

	harness.ExpectNextJob(l.World, l.Jobs, 1)
	l.World.Direct(http.MethodGet, "/x", "", http.StatusNotFound)
	assert.Zero(t, harness.AlertsOfKind(l.Sidecar, "lost_result"))
}

// failInternally sends a 500 that doesn't come from a validation function. A gateway has to send
// it, because a test can't cause such a fault in the CouchDB that all tests share.
func failInternally(out http.ResponseWriter) {
	http.Error(out, `{"error":"internal_server_error","reason":"No DB shards could be opened."}`, http.StatusInternalServerError)
}

func TestWriteThatIsStoredDespiteA500Succeeds(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	worker := harness.StartJobConsumer(w, "plain", interceptWrites(w, func(out http.ResponseWriter, r *http.Request, couch http.Handler) {
		couch.ServeHTTP(httptest.NewRecorder(), r)
		failInternally(out)
	}))

	worker.Complete("order-7", "ship", "stored")

	assert.Equal(t, "next", worker.Receive("order-7", "ship", "next").MessageId)
	assert.Regexp(t, "^1-", w.Get("stored")["_rev"])
	assert.Empty(t, w.Quarantined())
}

func TestWriteThatKeepsFailingWithA500IsQuarantinedAndItsJobRetriedOnce(t *testing.T) {
	t.Parallel()
	w := harness.WorldWithMaxRequeues(t, 100, nil)
	var tries atomic.Int64
	worker := harness.StartJobConsumer(w, "plain", interceptWrites(w, func(out http.ResponseWriter, _ *http.Request, _ http.Handler) {
		tries.Add(1)
		failInternally(out)
	}))
	var failed []string
	failWrite := func(id string) {
		answer := harness.SendThrough(worker.Sidecar, http.MethodPut, "/"+id, `{"target":"order-7","state":"done"}`)
		require.Equal(t, "lease_outcome_unknown", answer.Header.Get("Fencerider-Code"), "%+v", answer)
		failed = append(failed, id)
		leasetest.Eventually(t, "the write is quarantined", func() bool { return harness.AlertsOfKind(worker.Sidecar, "quarantined") == float64(len(failed)) })
		// On a busy machine, the time limit for retries can pass before the tenth retry.
		retries := tries.Swap(0) - 1
		assert.True(t, retries >= 1 && retries <= 10, "the write was retried %d times", retries)
		w.Direct(http.MethodGet, "/"+id, "", http.StatusNotFound)
	}
	job := worker.Receive("order-7", "ship", "acked")
	harness.SendJob(w, "order-7", "rejected")

	failWrite("first-attempt")
	require.NoError(t, job.Ack(false))
	job = harness.AwaitJob(w, worker.Jobs)
	require.Equal(t, "acked", job.MessageId)
	harness.WaitForCommandOutput(worker.Sidecar, "failures", "repeated (acked_after_server_error) order-7")

	failWrite("retry")
	require.NoError(t, job.Ack(false))
	job = harness.AwaitJob(w, worker.Jobs)
	require.Equal(t, "rejected", job.MessageId, "the acknowledged job is retried only once")

	failWrite("next-job")
	require.NoError(t, job.Reject(false))
	assert.Equal(t, "rejected", harness.AwaitDeadLetter(w).MessageId)
	require.Len(t, w.Quarantined(), len(failed))

	// The command connects to CouchDB directly, so its writes succeed.
	harness.MustRun(t, w.Command(nil, "quarantine", "retry", "--all"))
	assert.Empty(t, w.Quarantined())
	for _, id := range failed {
		assert.Equal(t, "done", w.Get(id)["state"], id)
	}
	harness.AssertTokenIncreased(w, "first-attempt", "retry")
}

func TestJobsSurviveARestartOfRabbitMQ(t *testing.T) {
	t.Parallel()
	broker := harness.NewDedicatedBroker(t, "", "")
	w := harness.NewWorld(t)
	w.UseBroker(broker)
	w.WithJobs()
	worker := harness.StartJobConsumer(w, "plain")
	harness.SendJob(w, "order-7", "interrupted")
	harness.SendJob(w, "order-7", "next")
	harness.AwaitJob(w, worker.Jobs)
	worker.MustPut("early", orderDocument)

	broker.Stop()
	leasetest.Eventually(t, "the worker loses its connection", worker.Channel.IsClosed)
	w.WaitForRelease("order-7")
	requireRefusedAsStale(worker.Sidecar, "stale")
	broker.Start()

	// The worker reconnects without a restart, so it may still be running the interrupted attempt.
	worker.WaitReady()
	_, jobs := harness.StartConsumer(worker.Sidecar, w.Queue+"-jobs", 1)
	retry := harness.AwaitJob(w, jobs)
	require.Equal(t, "interrupted", retry.MessageId)
	assert.True(t, retry.Redelivered)
	worker.MustPut("retry", orderDocument)
	require.NoError(t, retry.Ack(false))
	harness.AssertTokenIncreased(w, "early", "retry")
	harness.WaitForJobStatus(worker.Sidecar, "blocked by a stale attempt")

	code, out := harness.ExitCode(w.Command(harness.ClientSettings(worker.Sidecar), "begin"))
	require.Zero(t, code, out)
	_, jobs = harness.StartConsumer(worker.Sidecar, w.Queue+"-jobs", 1)
	assert.Equal(t, "next", harness.AwaitJob(w, jobs).MessageId)
}

func TestStaleAttemptOverwritesNewerDataThroughAnUnfencedWrite(t *testing.T) {
	t.Parallel()
	for name, edits := range map[string][]string{
		"a rule with fence off": {`identity: {target_id: "{doc.target}"}`, "fence: off"},
		"a misspelled database": {"couch:", "couch:\n  unmatched: pass", "database: ", "database: not-"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			w.WithJobs()
			policy, err := os.ReadFile(w.Policy)
			require.NoError(t, err)
			harness.MustWrite(t, w.Policy, strings.NewReplacer(edits...).Replace(string(policy)))
			stale := harness.StartJobConsumer(w, "plain")
			job := stale.Receive("order-7", "ship", "old")
			// Without a consumer, the stale attempt's sidecar can't receive the newer job.
			require.NoError(t, stale.Channel.Cancel(job.ConsumerTag, false))
			w.InvalidateLease(harness.Identity(t, "order-7"), leaseclient.StateRevoked)

			other := harness.StartJobConsumer(w, "plain")
			other.Receive("order-7", "ship", "new")
			other.MustPut("order", `{"target":"order-7","by":"new"}`)

			// CouchDB's revision check doesn't stop an attempt that reads the document again.
			rev := harness.SendThrough(stale.Sidecar, http.MethodGet, "/order", "").JSON()["_rev"]
			stale.MustPut("order", fmt.Sprintf(`{"_rev":%q,"target":"order-7","by":"old"}`, rev))

			stored := w.Get("order")
			assert.Equal(t, "old", stored["by"])
			assert.NotContains(t, stored, "fence")
		})
	}
}
