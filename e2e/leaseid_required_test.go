package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// denyUnnamed is the line of a rule that demands names.
const denyUnnamed = "unnamed: deny"

// startWithPolicyLine starts a sidecar whose jobs and writes name their target in the field t. Its rules for writes have a line, except
// those for the documents lax-* and the routing key lax.
func startWithPolicyLine(t *testing.T, w *harness.World, line string, settings ...string) *harness.Sidecar {
	t.Helper()
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, fmt.Sprintf(`version: 2
couch:
  rules:
    - {database: "*", documents: "lax-*", key: t, acquire: on_write}
    - {database: "*", documents: "hand-*", lease: in_hand, %[1]s}
    - {database: "*", documents: "acquired-*", key: t, acquire: on_write, %[1]s}
    - {database: "*", key: t, %[1]s}
rabbit:
  rules:
    - {exchange: "", routing_key: lax, key: t}
    - {exchange: "", routing_key: "*.hand", lease: in_hand, %[1]s}
    - {exchange: "", key: t, %[1]s}
  acks: [{queue: "*-jobs", key: t}]`, line))
	s := w.Start("guarded", append(settings, "FENCERIDER_TTL_DEFAULT=1m", "FENCERIDER_LOG_LEVEL=info")...)
	s.WaitReady()
	return s
}

// consumeNewQueue declares a queue of jobs, and returns a function that sends a job and waits for the worker's next delivery.
func consumeNewQueue(t *testing.T, w *harness.World, ch *amqp091.Channel) (deliver func(job amqp091.Publishing) amqp091.Delivery) {
	t.Helper()
	queue := w.Queue + "-jobs"
	_, err := w.Channel.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = w.Channel.QueueDelete(queue, false, false, false) })
	jobs, err := ch.Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	return func(job amqp091.Publishing) amqp091.Delivery {
		t.Helper()
		require.NoError(t, w.Channel.Publish("", queue, false, false, job))
		return harness.Receive(t, "a job", jobs)
	}
}

func leaseOfJob(job amqp091.Delivery) string {
	lease, _ := job.Headers["x-fencerider-job-lease"].(string)
	return lease
}

// requestWithLeaseID sends a request that names a lease, unless that is empty. headers has further names and values.
func requestWithLeaseID(s *harness.Sidecar, lease, method, path, body string, headers ...string) harness.Response {
	w := s.World
	w.T.Helper()
	r, err := http.NewRequest(method, "http://"+s.Couch+"/"+w.DB+path, strings.NewReader(body))
	require.NoError(w.T, err)
	r.Header.Set("Content-Type", "application/json")
	if lease != "" {
		r.Header.Set("Fencerider-Lease", lease)
	}
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	w.SetCredentials(r)
	a, err := w.Send(r)
	require.NoError(w.T, err)
	return a
}

// isConfirmed publishes to the default exchange on a channel with confirms.
func isConfirmed(t *testing.T, ch *amqp091.Channel, key string, m amqp091.Publishing) bool {
	t.Helper()
	confirm, err := ch.PublishWithDeferredConfirm("", key, false, false, m)
	require.NoError(t, err)
	return confirm.Wait()
}

// finishWithoutRetry acknowledges a job, and waits until the sidecar has no job. A job that runs again would stay.
func finishWithoutRetry(t *testing.T, s *harness.Sidecar, job amqp091.Delivery) {
	t.Helper()
	require.NoError(t, job.Ack(false))
	leasetest.Eventually(t, "the job is over", func() bool { return len(harness.StatusOfSidecar(t, s).Jobs) == 0 })
	assert.Zero(t, s.World.QueueDepth(s.World.Queue+"-jobs"), "jobs in the queue")
}

// nextJobAfterStoppedAttempt loses a run, reports it as stopped, redoes its job, and returns the key's next job in the same sidecar.
func nextJobAfterStoppedAttempt(t *testing.T, s *harness.Sidecar) amqp091.Delivery {
	t.Helper()
	w := s.World
	lost := harness.TakeFromNewQueue(t, s, "-jobs", `{"t":"own"}`)
	require.NoError(t, lost.Acknowledger.(*amqp091.Channel).Close())
	_, socket := s.DialEvents()
	fmt.Fprintf(socket, "{\"ack\":%q}\n", leaseOfJob(lost))

	jobs, err := s.Worker().Channel.Consume(w.Queue+"-jobs", "", false, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, harness.Receive(t, "the retry", jobs).Ack(false))
	require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, amqp091.Publishing{Body: []byte(`{"t":"own","n":2}`)}))
	return harness.Receive(t, "the next job", jobs)
}

func TestWorkThatOutlivesAStoppedAttemptWritesUnlessLeaseIDIsRequired(t *testing.T) {
	t.Parallel()
	const warning = "the worker reports that jobs have stopped after losing their lease"
	for line, writes := range map[string]bool{"unnamed: allow": true, denyUnnamed: false} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			s := startWithPolicyLine(t, w, line)
			next := nextJobAfterStoppedAttempt(t, s)
			require.Equal(t, http.StatusCreated, requestWithLeaseID(s, leaseOfJob(next), http.MethodPut, "/new", `{"t":"own"}`).Code)
			assert.NotContains(t, s.Logs(), warning, "every write has named its lease")

			requestWithLeaseID(s, "", http.MethodPut, "/stale", `{"t":"own"}`)
			s.Worker().PublishFails(`{"t":"own","result":"stale"}`)

			assert.Equal(t, writes, requestWithLeaseID(s, "", http.MethodGet, "/stale", "").Code == http.StatusOK, "the document is stored")
			assert.Equal(t, writes, len(w.DrainQueue()) > 0, "the message arrives")
			finishWithoutRetry(t, s, next)
			if writes {
				leasetest.Eventually(t, "the log warns", func() bool { return strings.Contains(s.Logs(), warning) })
				assert.Regexp(t, warning+".*Fencerider-Lease.*x-fencerider-lease.*unnamed: deny", s.Logs())
				assert.Equal(t, 1, strings.Count(s.Logs(), warning))
			} else {
				assert.NotContains(t, s.Logs(), warning)
			}
		})
	}
}

func TestEachKindOfDocumentWriteRequiresALeaseID(t *testing.T) {
	t.Parallel()
	const body, multipart = `{"t":"own"}`, "--b\r\nContent-Type: application/json\r\n\r\n" +
		`{"t":"own","_attachments":{"a":{"follows":true,"length":1}}}` + "\r\n--b\r\n\r\nx\r\n--b--"
	w := harness.NewWorld(t)
	s := startWithPolicyLine(t, w, denyUnnamed)
	job := harness.TakeFromNewQueue(t, s, "-jobs", body)
	stored := func(id string) string {
		rev, _ := w.Direct(http.MethodPut, "/"+id, body, http.StatusCreated).JSON()["rev"].(string)
		return rev
	}
	stored("source")

	for kind, write := range map[string]struct {
		method, path, body string
		headers            []string
	}{
		"put":           {http.MethodPut, "/put", body, nil},
		"post":          {http.MethodPost, "", body, nil},
		"at the worker": {http.MethodPut, "/hand-1", `{}`, nil},
		"on write":      {http.MethodPut, "/acquired-1", `{"t":"other"}`, nil},
		"deletion":      {http.MethodDelete, "/deleted?rev=" + stored("deleted"), "", nil},
		"attachment":    {http.MethodPut, "/attached/a?rev=" + stored("attached"), "x", nil},
		"copy":          {"COPY", "/source", "", []string{"Destination", "copy"}},
		"multipart":     {http.MethodPut, "/multipart", multipart, []string{"Content-Type", "multipart/related; boundary=b"}},
	} {
		before := w.Get("")["update_seq"]

		refusal := requestWithLeaseID(s, "", write.method, write.path, write.body, write.headers...)

		assert.Equal(t, "policy_denied", refusal.Header.Get("Fencerider-Code"), kind)
		assert.Contains(t, refusal.Body, "in the header Fencerider-Lease", kind)
		assert.Equal(t, before, w.Get("")["update_seq"], kind)
		named := requestWithLeaseID(s, leaseOfJob(job), write.method, write.path, write.body, write.headers...)
		assert.Less(t, named.Code, http.StatusMultipleChoices, "%s with its name: %s", kind, named.Body)
	}
}

func TestEachBulkRowFollowsItsOwnLeaseIDRule(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := startWithPolicyLine(t, w, denyUnnamed)

	// The rows of each target share a lease, and the two targets have their rules in opposite orders.
	requestWithLeaseID(s, "", http.MethodPost, "/_bulk_docs",
		`{"docs":[{"_id":"lax-1","t":"a"},{"_id":"acquired-1","t":"a"},{"_id":"acquired-2","t":"b"},{"_id":"lax-2","t":"b"}]}`)

	var ids []string
	for _, c := range w.Changes() {
		ids = append(ids, c.ID)
	}
	assert.ElementsMatch(t, []string{"lax-1", "lax-2"}, ids)
}

func TestEveryKindOfMessageRequiresALeaseID(t *testing.T) {
	t.Parallel()
	const body = `{"t":"own"}`
	for kind, m := range map[string]amqp091.Publishing{
		"result":              {Body: []byte(`{"t":"own","result":1}`)},
		"retry":               {Body: []byte(body), CorrelationId: "c1"},
		"reply without a key": {Body: []byte(`{"result":1}`), CorrelationId: "c1"},
		"CC":                  {Body: []byte(`{"t":"own","result":1}`)},
	} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			s := startWithPolicyLine(t, w, denyUnnamed)
			ch, key := s.Worker().Channel, w.Queue
			returned := ch.NotifyReturn(make(chan amqp091.Return, 1))
			job := consumeNewQueue(t, w, ch)(amqp091.Publishing{Body: []byte(body), CorrelationId: "c1", ReplyTo: w.Queue})
			headers := amqp091.Table{}
			if kind == "CC" {
				key, headers["CC"] = "lax", []any{w.Queue}
			}
			m.Headers = headers

			require.False(t, isConfirmed(t, ch, key, m))
			assert.Regexp(t, "policy_denied: .* in the header x-fencerider-lease", harness.Receive(t, "the refusal", returned).ReplyText)
			assert.Empty(t, w.DrainQueue())

			headers["x-fencerider-lease"] = leaseOfJob(job)
			assert.True(t, isConfirmed(t, ch, key, m), "with its name")
			assert.Len(t, w.DrainQueue(), 1)
			finishWithoutRetry(t, s, job)
		})
	}
}

func TestRefusedCopyWithoutLeaseIDRetriesNoJob(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, `version: 2
rabbit: {rules: [{exchange: "", key: t, unnamed: deny}], acks: [{queue: "*-jobs", key: t, retry_and_reply: by_rules}]}`)
	s := w.Start("guarded", "FENCERIDER_TTL_DEFAULT=1m")
	s.WaitReady()
	job := harness.TakeFromNewQueue(t, s, "-jobs", `{"t":"own"}`)

	require.False(t, isConfirmed(t, s.Worker().Channel, w.Queue+"-jobs", amqp091.Publishing{Body: job.Body}))

	require.Empty(t, harness.StatusOfSidecar(t, s).Jobs[0].Detail, "the job is marked for a retry")
	finishWithoutRetry(t, s, job)
	assert.Len(t, harness.StatusOfSidecar(t, s).LostResults, 1)
}

func TestMessageWithoutLeaseIDClosesNoChannelWithJobs(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := startWithPolicyLine(t, w, denyUnnamed)
	plain, err := s.Worker().Conn.Channel()
	require.NoError(t, err)
	job := consumeNewQueue(t, w, plain)(amqp091.Publishing{Body: []byte(`{"t":"own"}`)})

	for _, key := range []string{w.Queue, "x.hand"} {
		require.NoError(t, plain.Publish("", key, false, false, amqp091.Publishing{Body: []byte(`{"t":"own","result":"stale"}`)}))
	}
	require.NoError(t, plain.Publish("", w.Queue, false, false, withLeaseID(job, `{"t":"own","result":"new"}`)))

	require.NoError(t, plain.Qos(1, 0, false), "the channel is open")
	finishWithoutRetry(t, s, job)
	harness.RequireOnlyResult(w, `{"t":"own","result":"new"}`)
	status := harness.StatusOfSidecar(t, s)
	require.Len(t, status.LostResults, 1)
	assert.Regexp(t, "omitted the lease ID header, or a thread or subprocess of a stale attempt is still running$", status.LostResults[0].Cause)
	assert.Empty(t, status.Hints)
}

func TestMessageWithoutLeaseIDClosesTheChannelOfAWorkerWithoutJobs(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := startWithPolicyLine(t, w, denyUnnamed)
	s.MustAcquire(`{"target_id":"own"}`)
	plain, err := s.Worker().Conn.Channel()
	require.NoError(t, err)
	closed := plain.NotifyClose(make(chan *amqp091.Error, 1))

	require.NoError(t, plain.Publish("", w.Queue, false, false, amqp091.Publishing{Body: []byte(`{"t":"own"}`)}))

	require.Error(t, plain.Qos(1, 0, false), "the channel is closed")
	assert.Contains(t, harness.Receive(t, "the close", closed).Reason, "policy_denied")
	assert.Empty(t, w.DrainQueue())
}

func TestMessageWithoutLeaseIDFailsItsTransactionAndRetriesNoJob(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := startWithPolicyLine(t, w, denyUnnamed)
	job := harness.TakeFromNewQueue(t, s, "-jobs", `{"t":"own"}`)
	tx, err := s.Worker().Conn.Channel()
	require.NoError(t, err)
	require.NoError(t, tx.Tx())

	for _, m := range []amqp091.Publishing{withLeaseID(job, `{"t":"own","n":1}`), {Body: []byte(`{"t":"own","n":2}`)}, withLeaseID(job, `{"t":"own"}`)} {
		require.NoError(t, tx.Publish("", w.Queue, false, false, m))
	}

	require.ErrorContains(t, tx.TxCommit(), "policy_denied")
	assert.Empty(t, w.DrainQueue())
	finishWithoutRetry(t, s, job)
}

func TestRetryInATransactionNeedsACurrentLeaseIfLeaseIDIsRequired(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := startWithPolicyLine(t, w, denyUnnamed)
	job := harness.TakeFromNewQueue(t, s, "-jobs", `{"t":"own"}`)
	tx, err := s.Worker().Conn.Channel()
	require.NoError(t, err)
	require.NoError(t, tx.Tx())
	require.NoError(t, tx.Publish("", w.Queue, false, false, withLeaseID(job, `{"t":"own"}`)))
	require.NoError(t, tx.Qos(1, 0, false), "the sidecar has the message")

	require.NoError(t, job.Acknowledger.(*amqp091.Channel).Close())

	require.ErrorContains(t, tx.TxCommit(), "lease_lost")
	assert.Empty(t, w.DrainQueue())
}

func TestOversizedReplyWithLeaseIDRetriesNoJob(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := startWithPolicyLine(t, w, denyUnnamed, "FENCERIDER_EFFECT_MAX_BYTES=4096")
	ch := s.Worker().Channel
	job := consumeNewQueue(t, w, ch)(amqp091.Publishing{Body: []byte(`{"t":"own"}`), CorrelationId: "c1", ReplyTo: w.Queue})
	reply := withLeaseID(job, strings.Repeat("x", 8192))
	reply.CorrelationId = "c1"

	require.True(t, isConfirmed(t, ch, w.Queue, reply))

	require.Len(t, w.DrainQueue(), 1)
	finishWithoutRetry(t, s, job)
}

func TestBorrowedLeaseCountsAsALeaseID(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	w.WithPolicy("borrow.yaml")
	policy, err := os.ReadFile(w.Policy)
	require.NoError(t, err)
	harness.MustWrite(t, w.Policy, strings.ReplaceAll(string(policy), "adopt:", denyUnnamed+"\n      adopt:"))
	server := w.Start("guarded", w.Setting)
	server.WaitReady()
	lease := w.Grant(w.Identity("one"), time.Hour)
	withoutLease := fmt.Sprintf(`{"target_id":%q}`, lease.Identity.TargetID)

	server.MustPut("borrowed", bodyWithLease(lease))
	server.Worker().MustPublish(bodyWithLease(lease))

	assert.Equal(t, string(leaseclient.CodePolicyDenied), refusalOf(server, http.MethodPut, "/unnamed", withoutLease))
	assert.True(t, server.Worker().PublishFails(withoutLease))
	assert.Len(t, w.DrainQueue(), 1)
	assert.Len(t, w.Changes(), 1)
}

func TestStaleAttemptsCopyThatBorrowsALeaseIsDiscarded(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	const borrows = `key: target_id, adopt: {lease_id: "{body.lease_id}", fencing_token: "{body.fencing_token}"}`
	harness.MustWrite(t, w.Policy, `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
rabbit: {rules: [{exchange: "", unnamed: deny, `+borrows+`}], acks: [{queue: "*-jobs", `+borrows+`}]}`)
	s := w.Start("guarded", w.Setting, "FENCERIDER_TTL_DEFAULT=1m")
	s.WaitReady()
	lost := harness.TakeFromNewQueue(t, s, "-jobs", bodyWithLease(w.Grant(w.Identity("one"), time.Hour)))
	require.NoError(t, lost.Acknowledger.(*amqp091.Channel).Close())

	assert.True(t, isConfirmed(t, s.Worker().Channel, w.Queue+"-jobs", amqp091.Publishing{Body: lost.Body}))

	assert.EqualValues(t, 1, s.Metric("fencerider_withheld_messages_total"))
	assert.Equal(t, 1, w.QueueDepth(w.Queue+"-jobs"), "jobs in the queue")
}

func TestStatusCountsFencedWritesWithoutLeaseID(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ line, mode string }{
		"without the line": {"", "enforce"},
		"in observe mode":  {denyUnnamed, "observe"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			s := startWithPolicyLine(t, w, c.line, "FENCERIDER_MODE="+c.mode)
			ch := s.Worker().Channel
			job := consumeNewQueue(t, w, ch)(amqp091.Publishing{Type: "ship", Body: []byte(`{"t":"own"}`), CorrelationId: "c1", ReplyTo: w.Queue})
			says := func(count int) {
				t.Helper()
				_, out := s.RunCommand("status")
				assert.Contains(t, out, fmt.Sprintf("fenced writes without a lease ID (normal without a client library): %d\n", count))
			}
			if lease := leaseOfJob(job); lease != "" {
				requestWithLeaseID(s, lease, http.MethodPut, "/named", `{"t":"own"}`)
				require.True(t, isConfirmed(t, ch, w.Queue, withLeaseID(job, `{"t":"own","n":1}`)))
				says(0)
			}

			s.MustPut("unnamed", `{"t":"own"}`)
			require.True(t, isConfirmed(t, ch, w.Queue, amqp091.Publishing{Body: []byte(`{"t":"own","n":2}`)}))
			require.True(t, isConfirmed(t, ch, w.Queue, amqp091.Publishing{Body: []byte(`"a reply"`), CorrelationId: "c1"}))

			says(3)
			assert.EqualValues(t, 1, s.Metric(`fencerider_unnamed_writes_total{adapter="couch"}`))
			assert.EqualValues(t, 2, s.Metric(`fencerider_unnamed_writes_total{adapter="rabbit"}`))
			harness.WaitForCommandOutput(s, "sidecars", "writes without a lease ID: 3")
			if c.mode == "enforce" {
				harness.WaitForCommandOutput(s, "status", "database "+w.DB+" ship 1 time", "the default exchange ship 2 times")
			}
			assert.Empty(t, harness.StatusOfSidecar(t, s).Refusals)
		})
	}
}

func TestJobWithoutALeaseIsToldOfItsKeyIfLeaseIDIsRequired(t *testing.T) {
	t.Parallel()
	for _, rule := range []string{"key: user_id", "lease: in_hand"} {
		t.Run(rule, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
			harness.MustWrite(t, w.Policy, fmt.Sprintf(`version: 2
couch: {rules: [{database: "*", %[1]s, unnamed: deny}]}
rabbit: {rules: [{exchange: "", %[1]s, unnamed: deny}], acks: [{queue: "*-jobs", key: usr_id}]}`, rule))
			s := w.Start("plain", "FENCERIDER_LOCAL_SCOPE=any")
			s.WaitReady()
			ch := s.Worker().Channel
			const user = `{"user_id":"user-1"}`
			job := consumeNewQueue(t, w, ch)(amqp091.Publishing{Body: []byte(user)})

			answer := requestWithLeaseID(s, "", http.MethodPut, "/user", user)
			assert.False(t, isConfirmed(t, ch, w.Queue, amqp091.Publishing{Body: []byte(`{"user_id":"user-1","n":1}`)}))
			require.NoError(t, job.Reject(false))

			assert.Equal(t, http.StatusForbidden, answer.Code)
			assert.Regexp(t, "policy_denied.*usr_id", answer.Body)
			status := harness.WaitForCommandOutput(s, "status", "dropped results (", "how to fix")
			assert.Regexp(t, "how to fix.*(spelling|user_id).* no lease is held", status)
			assert.NotRegexp(t, "header|on_write", answer.Body+status+harness.WaitForCommandOutput(s, "failures", "usr_id"))
		})
	}
}
