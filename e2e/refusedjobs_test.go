package e2e

import (
	"encoding/json"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/journal"
)

// refusedJobs is a worker whose job queue has a dead-letter queue. Jobs and documents have their key
// in the field order_id.
type refusedJobs struct {
	*harness.Sidecar
	channel *amqp091.Channel
	jobs    <-chan amqp091.Delivery
}

// startRefusedJobs starts the worker. more is added to the queue's rule.
func startRefusedJobs(t *testing.T, more string) refusedJobs {
	t.Helper()
	w := harness.WorldWithMaxRequeues(t, 1, nil)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
couch: {rules: [{database: "*", key: order_id}]}
rabbit: {unmatched: pass, rules: [{exchange: amq.topic, key: order_id}], acks: [{queue: "*-jobs", key: order_id`+more+`}]}`)
	k := refusedJobs{Sidecar: w.Start("plain", "FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_ARRIVAL_BOUND=30s")}
	k.WaitReady()
	k.channel, k.jobs = harness.StartConsumer(k.Sidecar, w.Queue+"-jobs", 8)
	return k
}

func (k refusedJobs) receive(id, body string) amqp091.Delivery {
	w := k.World
	w.T.Helper()
	require.NoError(w.T, w.Channel.Publish("", w.Queue+"-jobs", false, false, amqp091.Publishing{MessageId: id, Body: []byte(body)}))
	return harness.AwaitJob(w, k.jobs)
}

// writeIsRefused writes a document, with the job's lease ID if it has one.
func (k refusedJobs) writeIsRefused(job amqp091.Delivery, doc string) {
	w := k.World
	w.T.Helper()
	request, err := http.NewRequestWithContext(w.T.Context(), http.MethodPut, "http://"+k.Couch+"/"+w.DB+"/refused", strings.NewReader(doc))
	require.NoError(w.T, err)
	w.SetCredentials(request)
	if lease, ok := job.Headers[jobs.HeaderJobLease].(string); ok {
		request.Header.Set(fence.HTTPHeaderLease, lease)
	}
	response, err := w.Send(request)
	require.NoError(w.T, err)
	require.NotEqual(w.T, http.StatusCreated, response.Code)
}

// deadLettered returns the IDs of all jobs that have been dead-lettered so far. It rejects one more
// job, which marks the end of the dead-letter queue.
func (k refusedJobs) deadLettered(commit func() error) (ids []string) {
	w := k.World
	w.T.Helper()
	require.NoError(w.T, k.receive("last", `{"order_id": "last"}`).Reject(false))
	if commit != nil {
		require.NoError(w.T, commit())
	}
	for id := harness.AwaitDeadLetter(w).MessageId; id != "last"; id = harness.AwaitDeadLetter(w).MessageId {
		ids = append(ids, id)
	}
	return ids
}

func TestAcknowledgedJobIsDeadLetteredIfItsWriteWasRefused(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ job, doc string }{
		"the write has the job's lease ID":       {`{"order_id": "a"}`, `{"total": 20}`},
		"the write has another key":              {`{"order_id": "a"}`, `{"order_id": "b"}`},
		"a job without a lease contains the key": {`{"order": "a"}`, `{"order_id": "a"}`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startRefusedJobs(t, "")
			k.receive("before", `{"order_id": "before"}`)
			job := k.receive("refused", c.job)
			after := k.receive("after", `{"other": "after"}`)

			k.writeIsRefused(job, c.doc)
			require.NoError(t, after.Ack(true))

			assert.Equal(t, []string{"refused"}, k.deadLettered(nil))
			harness.WaitForCommandOutput(k.Sidecar, "failures", "result_lost (rejected)", "id refused")
		})
	}
}

func TestRefusedJobIsDeadLetteredIfNoConditionMatchesIt(t *testing.T) {
	t.Parallel()
	k := startRefusedJobs(t, `, when: {body.kind: shpi}`)
	job, other := k.receive("refused", `{"kind": "ship", "order_id": "a"}`), k.receive("other", `{"kind": "ship", "order_id": "b"}`)

	k.writeIsRefused(job, `{"order_id": "a"}`)
	require.NoError(t, other.Ack(true))

	assert.Equal(t, []string{"refused"}, k.deadLettered(nil))
}

func TestRefusedJobIsDeadLetteredWhenItsTransactionCommits(t *testing.T) {
	t.Parallel()
	k := startRefusedJobs(t, "")
	require.NoError(t, k.channel.Tx())
	job := k.receive("refused", `{"order_id": "a"}`)
	k.writeIsRefused(job, `{}`)

	require.NoError(t, job.Ack(false))
	require.NoError(t, k.channel.TxRollback())
	require.NoError(t, job.Ack(false))
	require.NoError(t, k.channel.TxCommit())

	assert.Equal(t, []string{"refused"}, k.deadLettered(k.channel.TxCommit))
}

func TestEventThatRepeatsItsJobsFieldsIsNoRetryMessage(t *testing.T) {
	t.Parallel()
	k := startRefusedJobs(t, "")
	job := k.receive("refused", `{"order_id": "a"}`)
	event := amqp091.Publishing{
		Headers: amqp091.Table{fence.HeaderLease: job.Headers[jobs.HeaderJobLease]}, Body: []byte(`{"order_id": "a", "status": "started"}`),
	}
	require.NoError(t, k.channel.Publish("amq.topic", k.World.Queue, false, false, event))
	k.writeIsRefused(job, `{}`)

	require.NoError(t, job.Ack(false))

	assert.Equal(t, []string{"refused"}, k.deadLettered(nil))
}

func TestRefusedJobStaysAcknowledged(t *testing.T) {
	t.Parallel()
	const leased, unleased = `{"order_id": "a"}`, `{"order": "a"}`
	// retry publishes a copy of the job, to a queue that doesn't exist.
	retry := func(k refusedJobs, job amqp091.Delivery) {
		require.NoError(k.World.T, k.channel.Publish("", "retries", false, false, amqp091.Publishing{MessageId: job.MessageId, Body: job.Body}))
	}
	for name, c := range map[string]struct {
		rule, id, job, doc string
		then               func(refusedJobs, amqp091.Delivery)
	}{
		"its rule says so":                          {rule: ", on_refusal: ack", job: leased, doc: `{}`},
		"its rule says so, and it has no lease":     {rule: ", on_refusal: ack", job: unleased, doc: leased},
		"the write could be a timer's":              {job: unleased, doc: `{"order_id": "b"}`},
		"it sent a retry message":                   {job: leased, doc: `{}`, then: retry},
		"it has no lease, and sent a retry message": {id: "7", job: unleased, doc: leased, then: retry},
		"it has no ID, and sent a retry message":    {job: unleased, doc: leased, then: retry},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startRefusedJobs(t, c.rule)
			job := k.receive(c.id, c.job)
			k.writeIsRefused(job, c.doc)
			if c.then != nil {
				c.then(k, job)
			}

			require.NoError(t, job.Ack(false))

			assert.Empty(t, k.deadLettered(nil))
		})
	}
}

// A dead-letter exchange may send jobs back to their queue, which must not become an endless loop.
func TestRefusedJobIsDeadLetteredOnlyOnceByAQueue(t *testing.T) {
	t.Parallel()
	k := startRefusedJobs(t, "")
	w := k.World
	refuseAndAck := func(death amqp091.Table) []string {
		job := amqp091.Publishing{MessageId: "job", Headers: amqp091.Table{"x-death": []any{death}}, Body: []byte(`{"order_id": "a"}`)}
		require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, job))
		delivery := harness.AwaitJob(w, k.jobs)
		k.writeIsRefused(delivery, `{}`)
		require.NoError(t, delivery.Ack(false))
		return k.deadLettered(nil)
	}
	death := func(queue, reason string) amqp091.Table {
		return amqp091.Table{
			"queue": queue, "reason": reason, "count": int64(1), "time": time.Now(), "exchange": "", "routing-keys": []any{"order.rejected"},
		}
	}

	assert.Empty(t, refuseAndAck(death(w.Queue+"-jobs", "rejected")))
	assert.Equal(t, []string{"job"}, refuseAndAck(death("delay", "expired")))
	assert.Equal(t, []string{"job"}, refuseAndAck(death("earlier-step", "rejected")))
}

func TestResultInATransactionIsFencedEvenIfItRepeatsItsJobsFields(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	harness.MustWrite(t, w.Policy, `version: 2
rabbit: {rules: [{exchange: "", key: order_id}], acks: [{queue: "*-jobs", key: order_id}]}`)
	k := refusedJobs{Sidecar: w.Start("plain", "FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_ARRIVAL_BOUND=30s")}
	k.WaitReady()
	k.channel, k.jobs = harness.StartConsumer(k.Sidecar, w.Queue+"-jobs", 2)
	require.NoError(t, k.channel.Tx())
	publishResult := func(job amqp091.Delivery) error {
		headers := amqp091.Table{fence.HeaderLease: job.Headers[jobs.HeaderJobLease]}
		body := strings.Replace(string(job.Body), "}", `, "total": 60}`, 1)
		require.NoError(t, k.channel.Publish("", w.Queue, false, false, amqp091.Publishing{Headers: headers, Body: []byte(body)}))
		return k.channel.TxCommit()
	}

	require.NoError(t, publishResult(k.receive("", `{"order_id": "healthy", "items": 3}`)))
	stale := k.receive("", `{"order_id": "stale", "items": 3}`)
	w.InvalidateLease(w.Inspect(stale.Headers[jobs.HeaderJobLease].(string)).Identity, leaseclient.StateRevoked)
	_ = publishResult(stale) // refused, or discarded if the sidecar already knows of the revocation

	results := w.DrainQueue()
	require.Len(t, results, 1)
	assert.Contains(t, string(results[0].Body), "healthy")
	assert.Positive(t, harness.Token(results[0]))
}

// failedAttempts waits until the failure journal has a row for each of the given job IDs, and returns
// all rows.
func (k refusedJobs) failedAttempts(ids ...string) (rows []journal.Row) {
	t := k.World.T
	t.Helper()
	leasetest.Eventually(t, "the journal lists every job", func() bool {
		var listed struct {
			Rows []journal.Row `json:"failed_runs"`
		}
		_, out := harness.RunSocketCommand(k.Sidecar, "failures --json")
		require.NoError(t, json.Unmarshal([]byte(out), &listed), out)
		rows = listed.Rows
		return !slices.ContainsFunc(ids, func(id string) bool {
			return !slices.ContainsFunc(rows, func(r journal.Row) bool { return r.MessageID == id })
		})
	})
	return rows
}

func TestJournalListsJobsThatAreRejectedForLackOfAKey(t *testing.T) {
	t.Parallel()
	k := startRefusedJobs(t, ", unidentified: dead_letter")
	w := k.World

	require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, amqp091.Publishing{MessageId: "keyless", Body: []byte(`{}`)}))

	assert.Equal(t, "keyless", harness.AwaitDeadLetter(w).MessageId)
	row := k.failedAttempts("keyless")[0]
	assert.Equal(t, jobs.Rejected, row.Outcome)
	assert.Equal(t, jobs.Unidentified, row.Cause)
	assert.Contains(t, row.Refusal, "order_id")
}

func TestJournalHasTheRefusalOfEachDeadLetteredJobWithTheSameKey(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(amqp091.Delivery) error{
		"rejected":     func(job amqp091.Delivery) error { return job.Reject(false) },
		"acknowledged": func(job amqp091.Delivery) error { return job.Ack(false) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startRefusedJobs(t, "")
			ids := []string{"a", "b", "c"}
			healthy := k.receive("healthy", `{"order": "other"}`)
			var all []amqp091.Delivery
			for _, id := range ids {
				all = append(all, k.receive(id, `{"order": "big"}`))
			}

			for _, job := range all {
				k.writeIsRefused(job, `{"order_id": "big"}`)
			}
			for _, job := range slices.Backward(all) {
				require.NoError(t, end(job))
			}
			require.NoError(t, healthy.Ack(false))

			assert.ElementsMatch(t, ids, k.deadLettered(nil))
			for _, row := range k.failedAttempts(append(ids, "last")...) {
				if row.MessageID != "last" {
					assert.Contains(t, []string{string(row.Outcome), row.Cause}, string(jobs.Rejected), "%+v", row)
					assert.Contains(t, row.Refusal, string(leaseclient.CodeLost))
					assert.Empty(t, row.Suspects)
				}
			}
		})
	}
}
