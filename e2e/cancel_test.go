package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/why"
)

func TestCancelledAttemptCannotWriteAndItsKeyIsUnblocked(t *testing.T) {
	t.Parallel()
	for name, arguments := range map[string]amqp091.Table{
		"classic": nil,
		"single":  {"x-queue-type": "quorum", "x-delivery-limit": 20, "x-single-active-consumer": true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := harness.NewOperator(t, arguments)
			worker := harness.StartJobConsumer(o.World, "plain")
			hung := worker.Receive("order-7", "", "bad")
			harness.SendJob(o.World, "order-7", "next")
			words := o.SuggestedCancelCommand()

			code, out := o.Cancel(words)

			require.Zero(t, code, out)
			assert.Equal(t, "bad", harness.AwaitDeadLetter(o.World).MessageId)
			assert.Equal(t, http.StatusForbidden, harness.SendThrough(worker.Sidecar, http.MethodPut, "/late", `{"target":"order-7"}`).Code)
			o.Direct(http.MethodGet, "/late", "", http.StatusNotFound)

			require.NoError(t, hung.Nack(false, true))
			assert.Equal(t, "next", harness.AwaitJob(o.World, worker.Jobs).MessageId)
			worker.MustPut("next", `{"target":"order-7"}`)

			code, out = o.Cancel(words)
			assert.Equal(t, 8, code, "the repeated command: %s", out)
			assert.ElementsMatch(t, []string{"cancel_requested operator stuck", "lease_released operator stuck", "job_rejected operator stuck"}, o.AuditEvents())
			harness.WaitForCommandOutput(worker.Sidecar, "failures", "rejected (cancelled) order-7", "an operator cancelled the job: stuck")
			assert.Equal(t, []string{"bad"}, failedIDs(worker.Sidecar, "--all"))
		})
	}
}

func TestCancelFindsAJobThatAFullReportOmits(t *testing.T) {
	t.Parallel()
	const olderJobs = 510
	o := harness.NewOperator(t, nil)
	s := o.Start("plain", "FENCERIDER_TTL_DEFAULT=2m")
	s.WaitReady()
	_, jobs := harness.StartConsumer(s, o.Queue+"-jobs", olderJobs+1)
	for i := range olderJobs {
		harness.SendJob(o.World, fmt.Sprint("older-", i), "healthy")
	}
	for range olderJobs {
		harness.AwaitJob(o.World, jobs)
	}
	leasetest.Eventually(t, "the sidecar's report is full", func() bool {
		_, out := o.Run("why", "older-0")
		return strings.Contains(out, "more jobs and leases than its report holds")
	})
	harness.SendJob(o.World, "order-7", "bad")
	harness.AwaitJob(o.World, jobs)

	var offer []string
	leasetest.Eventually(t, "cancel offers the job", func() bool {
		_, out := o.Run("cancel", "order-7")
		offer = harness.CancelLine.FindStringSubmatch(out)
		return offer != nil
	})
	code, out := o.Cancel(strings.Fields(offer[1]))

	require.Zero(t, code, out)
	assert.Equal(t, "bad", harness.AwaitDeadLetter(o.World).MessageId)
}

// The test plays the worker's part. The supervised command outlives SIGTERM until the test lets it exit.
func TestRequestedRestartLetsNoStaleWritePassAndLosesNoJob(t *testing.T) {
	t.Parallel()
	const outlivesSIGTERM = `trap 'echo term' TERM; echo start; until rm "$1/exit" 2>/dev/null; do sleep 0.1; done`
	o, out := harness.NewOperator(t, nil), &harness.Output{}
	s := o.StartWith("plain", out, []string{"exec", "--grace", "5m", "--", "sh", "-c", outlivesSIGTERM, "sh", o.Dir}, "FENCERIDER_TTL_DEFAULT=2m")
	exits := func() { harness.MustWrite(t, filepath.Join(o.Dir, "exit"), "") }
	t.Cleanup(exits)
	s.WaitForOutput(out, "start")
	old := harness.JobConsumer{Sidecar: s}
	old.Channel, old.Jobs = harness.StartConsumer(s, o.Queue+"-jobs", 4)
	old.Receive("order-7", "", "bad")
	old.Receive("order-8", "", "buffered")
	words := o.SuggestedRestartCommand()

	outcome := harness.Async(t, func() string { _, said := o.Cancel(words); return said })
	assert.Equal(t, "bad", harness.AwaitDeadLetter(o.World).MessageId)
	harness.SendJob(o.World, "order-7", "next")
	harness.SendJob(o.World, "order-9", "other")
	s.WaitForOutput(out, "term")

	assert.Equal(t, http.StatusForbidden, harness.SendThrough(s, http.MethodPut, "/late", `{"target":"order-7"}`).Code)
	assert.Empty(t, old.Jobs, "the hung worker gets no job")

	exits()
	s.WaitForOutput(out, "term\nstart")
	_, jobs := harness.StartConsumer(s, o.Queue+"-jobs", 4)
	var done []string
	for range 3 {
		job := harness.AwaitJob(o.World, jobs)
		s.MustPut(job.MessageId, fmt.Sprintf(`{"target":%q}`, job.Headers["target"]))
		require.NoError(t, job.Ack(false))
		done = append(done, job.MessageId)
	}

	assert.ElementsMatch(t, []string{"buffered", "next", "other"}, done)
	o.Direct(http.MethodGet, "/late", "", http.StatusNotFound)
	assert.Contains(t, outcome(), "\nthe cancelled attempt has stopped\n")
	assert.Equal(t, 1, strings.Count(s.Logs(), "restarting the worker because a job that an operator cancelled with --restart-worker may still be running"))
}

func TestJobThatIsRequeuedForEverIsCancelled(t *testing.T) {
	t.Parallel()
	o := harness.NewOperator(t, nil)
	worker := harness.StartJobConsumer(o.World, "plain")
	harness.SendJob(o.World, "order-7", "bad")
	harness.SendJob(o.World, "order-7", "next")
	next := harness.Async(t, func() string {
		for job := range worker.Jobs {
			if job.MessageId != "bad" || job.Nack(false, true) != nil {
				return job.MessageId
			}
		}
		return ""
	})
	harness.WaitForCommandOutput(worker.Sidecar, "why order-7", "on every attempt")

	code, out := o.Cancel([]string{"cancel", "order-7", "--job", "bad", "--reason", "it fails"})

	require.Zero(t, code, out)
	assert.Equal(t, "bad", harness.AwaitDeadLetter(o.World).MessageId)
	assert.Equal(t, "next", next())
}

func TestJobIsCancelledWhileNoSidecarRuns(t *testing.T) {
	t.Parallel()
	o := harness.NewOperator(t, nil)
	killed := harness.StartJobConsumer(o.World, "plain")
	killed.Receive("order-7", "", "bad")
	harness.SendJob(o.World, "order-7", "next")
	killed.CloseChannel()
	killed.Stop()
	words := o.SuggestedCancelCommand()

	code, out := o.Cancel(words, "--wait", "100ms")
	assert.Equal(t, 1, code, out)

	outcome := harness.Async(t, func() string { _, out := o.Cancel(words, "--wait", "2m"); return out })
	leasetest.Eventually(t, "the second request is audited", func() bool { return len(o.AuditEvents()) == 2 })
	restarted := harness.StartJobConsumer(o.World, "plain")

	assert.Contains(t, outcome(), "cancelled: RabbitMQ has received")
	assert.Equal(t, "bad", harness.AwaitDeadLetter(o.World).MessageId)
	assert.Equal(t, "next", harness.AwaitJob(o.World, restarted.Jobs).MessageId)
}

func TestCancelReportsNoSuccessThatRabbitMQHasNotSeen(t *testing.T) {
	t.Parallel()
	o := harness.NewOperator(t, nil)
	broker, brokerURL := harness.Link(t, o.AMQP)
	worker := harness.StartJobConsumer(o.World, "plain", "FENCERIDER_AMQP_URL="+brokerURL)
	worker.Receive("order-7", "", "bad")
	words := o.SuggestedCancelCommand()
	defer broker.HoldRequests()()

	code, out := o.Cancel(words, "--wait", "2s")

	assert.Equal(t, 6, code, out)
	assert.Zero(t, o.QueueDepth(o.Queue), "dead letters")
}

func TestCancelRequiresAPIKeyAndDeadLetterQueue(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	o, queue := harness.WithOperator(w), w.Queue+"-jobs"
	worker := harness.StartJobConsumer(w, "plain")
	worker.Receive("order-7", "", "bad")
	words := o.SuggestedCancelCommand()

	code, out := o.Run("cancel", "order-7")
	assert.Equal(t, 2, code, out)
	assert.Contains(t, out, strings.Join(words, " "))

	code, out = o.Run(words...)
	assert.Equal(t, 7, code, out)
	withKey := strings.Fields(harness.CancelLine.FindStringSubmatch(out)[1])

	code, out = o.Run(withKey...)
	assert.Equal(t, 1, code, out)
	assert.Contains(t, out, "fencerider dead-letters keep "+queue)
	worker.MustPut("still-running", `{"target":"order-7"}`)

	code, out = o.Run("dead-letters", "keep", queue)
	require.Zero(t, code, out)
	t.Cleanup(func() { _, _ = w.Channel.QueueDelete(queue+".dead", false, false, false) })
	code, out = o.Run(withKey...)

	require.Zero(t, code, out)
	leasetest.Eventually(t, "the job is a dead letter", func() bool { return w.QueueDepth(queue+".dead") == 1 })
	assert.Contains(t, o.AuditEvents(), "invalid_credential  stuck")
}

func TestCancelFindsTheQueueBehindACustomDeadLetterExchange(t *testing.T) {
	t.Parallel()
	o := harness.NewOperator(t, nil)
	harness.StartJobConsumer(o.World, "plain").Receive("order-7", "", "bad")

	code, out := o.Run(o.WithKey(o.SuggestedCancelCommand())...)

	require.Zero(t, code, out)
	assert.Contains(t, out, "using the dead-letter queue "+o.Queue)
	leasetest.Eventually(t, "the job is dead-lettered", func() bool { return o.QueueDepth(o.Queue) == 1 })
}

func TestStatusPageAndJSONShowTheCancelCommand(t *testing.T) {
	t.Parallel()
	o := harness.NewOperator(t, nil)
	worker := harness.StartJobConsumer(o.World, "plain")
	worker.Receive("order-7", "", "bad")
	command := "fencerider " + strings.Join(o.SuggestedCancelCommand(), " ")

	var answer why.Answer
	_, out := o.Run("why", "order-7", "--json")
	require.NoError(t, json.Unmarshal([]byte(out), &answer), out)
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+worker.Admin+"/?key=order-7", nil)
	require.NoError(t, err)
	page, err := o.Send(request)

	require.NoError(t, err)
	assert.Contains(t, page.Body, command)
	assert.Equal(t, command, answer.Locks[0].Begun[0].CancelCommand(answer.Locks[0].Identity))
}

func TestNoOpCancelPrintsItsAuditRecordWithoutAnAuditLog(t *testing.T) {
	t.Parallel()
	o := harness.NewOperator(t, nil)
	o.Settings = append(o.Settings, "FENCERIDER_AUDIT_FILE=")
	worker := harness.StartJobConsumer(o.World, "plain")
	worker.Receive("order-7", "", "bad")
	words := o.SuggestedCancelCommand()
	worker.SignalAndWait(syscall.SIGKILL)

	code, out := o.Cancel(words, "--wait", "1s")

	assert.Equal(t, 1, code, out)
	assert.Contains(t, out, `"code":"lease_released"`)
	assert.Regexp(t, `"principal_id":"operator","credential_id":"key_.*"code":"cancel_requested"`, out)
	assert.Contains(t, out, `"reason":"stuck"`)
}
