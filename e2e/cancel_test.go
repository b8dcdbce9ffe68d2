package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/audit"
	"github.com/starintel/fencerider/proxy/why"
)

// operator is a world with the operator's API key and an audit file.
type operator struct {
	*harness.World
	dir string
}

func withOperator(w *harness.World) operator {
	w.T.Helper()
	o := operator{World: w, dir: w.T.TempDir()}
	harness.CreateOperatorKey(w.T, o.dir)
	w.Settings = append(w.Settings,
		"FENCERIDER_API_KEYS_FILE="+filepath.Join(o.dir, "keys.json"),
		"FENCERIDER_API_PEPPER_FILE="+filepath.Join(o.dir, "pepper"),
		"FENCERIDER_AUDIT_FILE="+filepath.Join(o.dir, "audit"))
	return o
}

// newOperator returns a world whose rejected jobs go to its queue. Its rule gives up no job of a test.
func newOperator(t *testing.T, arguments amqp091.Table) operator {
	t.Helper()
	return withOperator(worldWithMaxRequeues(t, 1000, arguments))
}

// run runs a command with the settings, and no running sidecar.
func (o operator) run(words ...string) (int, string) {
	o.T.Helper()
	services := leasetest.Service(o.T, "FENCERIDER_TEST_SERVICES_DIR")
	env := []string{"FENCERIDER_SOCKET_DIR=" + o.dir, "RABBITMQCTL=deploy/services.sh ctl " + services}
	return harness.ExitCode(o.Command(env, words...))
}

// withKey adds the operator's API key and further flags to a command.
func (o operator) withKey(words []string, flags ...string) []string {
	return slices.Concat(words, flags, []string{"--env-file", filepath.Join(o.dir, "operator.env")})
}

// cancel runs a command that `why` has advised, without the check of dead letters.
func (o operator) cancel(words []string, flags ...string) (int, string) {
	o.T.Helper()
	return o.run(o.withKey(words, append(flags, "--may-delete")...)...)
}

var cancelLine = regexp.MustCompile(`(?m)^ +fencerider (cancel .*)`)

// suggestedCancelCommand waits until `why order-7` prints the command that cancels, and returns its words.
func (o operator) suggestedCancelCommand() (words []string) {
	o.T.Helper()
	leasetest.Eventually(o.T, "why advises a cancellation", func() bool {
		_, out := o.run("why", "order-7")
		if line := cancelLine.FindStringSubmatch(out); line != nil {
			words = strings.Fields(line[1])
		}
		return words != nil
	})
	return words
}

// auditEvents returns the code, the principal and the reason of each privileged event.
func (o operator) auditEvents() (events []string) {
	o.T.Helper()
	lines, err := os.ReadFile(filepath.Join(o.dir, "audit"))
	require.NoError(o.T, err)
	for line := range bytes.Lines(lines) {
		var e audit.Event
		if json.Unmarshal(line, &e) == nil && e.EventType.Privileged() {
			events = append(events, strings.Join([]string{string(e.Code), e.PrincipalID, e.Reason}, " "))
		}
	}
	return events
}

func TestCancelledAttemptCannotWriteAndItsKeyIsUnblocked(t *testing.T) {
	t.Parallel()
	for name, arguments := range map[string]amqp091.Table{
		"classic": nil,
		"single":  {"x-queue-type": "quorum", "x-delivery-limit": 20, "x-single-active-consumer": true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOperator(t, arguments)
			worker := startJobConsumer(o.World, "plain")
			hung := worker.receive("order-7", "", "bad")
			sendJob(o.World, "order-7", "next")
			words := o.suggestedCancelCommand()

			code, out := o.cancel(words)

			require.Zero(t, code, out)
			assert.Equal(t, "bad", deadLetter(o.World).MessageId)
			assert.Equal(t, http.StatusForbidden, sendThrough(worker.Sidecar, http.MethodPut, "/late", `{"target":"order-7"}`).Code)
			o.Direct(http.MethodGet, "/late", "", http.StatusNotFound)

			require.NoError(t, hung.Nack(false, true))
			assert.Equal(t, "next", awaitJob(o.World, worker.jobs).MessageId)
			worker.MustPut("next", `{"target":"order-7"}`)

			code, out = o.cancel(words)
			assert.Equal(t, 8, code, "the repeated command: %s", out)
			assert.ElementsMatch(t, []string{"cancel_requested operator stuck", "lease_released operator stuck", "job_rejected operator stuck"}, o.auditEvents())
			waitForCommandOutput(worker.Sidecar, "failures", "rejected (cancelled) order-7", "an operator cancelled the job: stuck")
			assert.Equal(t, []string{"bad"}, failedIDs(worker.Sidecar, "--all"))
		})
	}
}

func TestCancelFindsAJobThatAFullReportOmits(t *testing.T) {
	t.Parallel()
	const olderJobs = 510
	o := newOperator(t, nil)
	s := o.Start("plain", "FENCERIDER_TTL_DEFAULT=2m")
	s.WaitReady()
	_, jobs := startConsumer(s, o.Queue+"-jobs", olderJobs+1)
	for i := range olderJobs {
		sendJob(o.World, fmt.Sprint("older-", i), "healthy")
	}
	for range olderJobs {
		awaitJob(o.World, jobs)
	}
	leasetest.Eventually(t, "the sidecar's report is full", func() bool {
		_, out := o.run("why", "older-0")
		return strings.Contains(out, "more jobs and leases than its report holds")
	})
	sendJob(o.World, "order-7", "bad")
	awaitJob(o.World, jobs)

	var offer []string
	leasetest.Eventually(t, "cancel offers the job", func() bool {
		_, out := o.run("cancel", "order-7")
		offer = cancelLine.FindStringSubmatch(out)
		return offer != nil
	})
	code, out := o.cancel(strings.Fields(offer[1]))

	require.Zero(t, code, out)
	assert.Equal(t, "bad", deadLetter(o.World).MessageId)
}

// suggestedRestartCommand waits until `why order-7` prints the command that also restarts the worker, and returns its words.
func (o operator) suggestedRestartCommand() []string {
	o.T.Helper()
	words := append(o.suggestedCancelCommand(), "--restart-worker")
	leasetest.Eventually(o.T, "why advises a restart", func() bool {
		_, out := o.run("why", "order-7")
		return strings.Contains(out, strings.Join(words, " ")+"\n")
	})
	return words
}

// The test plays the worker's part. The supervised command outlives SIGTERM until the test lets it exit.
func TestRequestedRestartLetsNoStaleWritePassAndLosesNoJob(t *testing.T) {
	t.Parallel()
	const outlivesSIGTERM = `trap 'echo term' TERM; echo start; until rm "$1/exit" 2>/dev/null; do sleep 0.1; done`
	o, out := newOperator(t, nil), &harness.Output{}
	s := o.StartWith("plain", out, []string{"exec", "--grace", "5m", "--", "sh", "-c", outlivesSIGTERM, "sh", o.dir}, "FENCERIDER_TTL_DEFAULT=2m")
	exits := func() { harness.MustWrite(t, filepath.Join(o.dir, "exit"), "") }
	t.Cleanup(exits)
	s.WaitForOutput(out, "start")
	old := jobConsumer{Sidecar: s}
	old.channel, old.jobs = startConsumer(s, o.Queue+"-jobs", 4)
	old.receive("order-7", "", "bad")
	old.receive("order-8", "", "buffered")
	words := o.suggestedRestartCommand()

	outcome := harness.Async(t, func() string { _, said := o.cancel(words); return said })
	assert.Equal(t, "bad", deadLetter(o.World).MessageId)
	sendJob(o.World, "order-7", "next")
	sendJob(o.World, "order-9", "other")
	s.WaitForOutput(out, "term")

	assert.Equal(t, http.StatusForbidden, sendThrough(s, http.MethodPut, "/late", `{"target":"order-7"}`).Code)
	assert.Empty(t, old.jobs, "the hung worker gets no job")

	exits()
	s.WaitForOutput(out, "term\nstart")
	_, jobs := startConsumer(s, o.Queue+"-jobs", 4)
	var done []string
	for range 3 {
		job := awaitJob(o.World, jobs)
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
	o := newOperator(t, nil)
	worker := startJobConsumer(o.World, "plain")
	sendJob(o.World, "order-7", "bad")
	sendJob(o.World, "order-7", "next")
	next := harness.Async(t, func() string {
		for job := range worker.jobs {
			if job.MessageId != "bad" || job.Nack(false, true) != nil {
				return job.MessageId
			}
		}
		return ""
	})
	waitForCommandOutput(worker.Sidecar, "why order-7", "on every attempt")

	code, out := o.cancel([]string{"cancel", "order-7", "--job", "bad", "--reason", "it fails"})

	require.Zero(t, code, out)
	assert.Equal(t, "bad", deadLetter(o.World).MessageId)
	assert.Equal(t, "next", next())
}

func TestJobIsCancelledWhileNoSidecarRuns(t *testing.T) {
	t.Parallel()
	o := newOperator(t, nil)
	killed := startJobConsumer(o.World, "plain")
	killed.receive("order-7", "", "bad")
	sendJob(o.World, "order-7", "next")
	killed.closeChannel()
	killed.Stop()
	words := o.suggestedCancelCommand()

	code, out := o.cancel(words, "--wait", "100ms")
	assert.Equal(t, 1, code, out)

	outcome := harness.Async(t, func() string { _, out := o.cancel(words, "--wait", "2m"); return out })
	leasetest.Eventually(t, "the second request is audited", func() bool { return len(o.auditEvents()) == 2 })
	restarted := startJobConsumer(o.World, "plain")

	assert.Contains(t, outcome(), "cancelled: RabbitMQ has received")
	assert.Equal(t, "bad", deadLetter(o.World).MessageId)
	assert.Equal(t, "next", awaitJob(o.World, restarted.jobs).MessageId)
}

func TestCancelReportsNoSuccessThatRabbitMQHasNotSeen(t *testing.T) {
	t.Parallel()
	o := newOperator(t, nil)
	broker, brokerURL := harness.Link(t, o.AMQP)
	worker := startJobConsumer(o.World, "plain", "FENCERIDER_AMQP_URL="+brokerURL)
	worker.receive("order-7", "", "bad")
	words := o.suggestedCancelCommand()
	defer broker.HoldRequests()()

	code, out := o.cancel(words, "--wait", "2s")

	assert.Equal(t, 6, code, out)
	assert.Zero(t, o.QueueDepth(o.Queue), "dead letters")
}

func TestCancelRequiresAPIKeyAndDeadLetterQueue(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	o, queue := withOperator(w), w.Queue+"-jobs"
	worker := startJobConsumer(w, "plain")
	worker.receive("order-7", "", "bad")
	words := o.suggestedCancelCommand()

	code, out := o.run("cancel", "order-7")
	assert.Equal(t, 2, code, out)
	assert.Contains(t, out, strings.Join(words, " "))

	code, out = o.run(words...)
	assert.Equal(t, 7, code, out)
	withKey := strings.Fields(cancelLine.FindStringSubmatch(out)[1])

	code, out = o.run(withKey...)
	assert.Equal(t, 1, code, out)
	assert.Contains(t, out, "fencerider dead-letters keep "+queue)
	worker.MustPut("still-running", `{"target":"order-7"}`)

	code, out = o.run("dead-letters", "keep", queue)
	require.Zero(t, code, out)
	t.Cleanup(func() { _, _ = w.Channel.QueueDelete(queue+".dead", false, false, false) })
	code, out = o.run(withKey...)

	require.Zero(t, code, out)
	leasetest.Eventually(t, "the job is a dead letter", func() bool { return w.QueueDepth(queue+".dead") == 1 })
	assert.Contains(t, o.auditEvents(), "invalid_credential  stuck")
}

func TestCancelFindsTheQueueBehindACustomDeadLetterExchange(t *testing.T) {
	t.Parallel()
	o := newOperator(t, nil)
	startJobConsumer(o.World, "plain").receive("order-7", "", "bad")

	code, out := o.run(o.withKey(o.suggestedCancelCommand())...)

	require.Zero(t, code, out)
	assert.Contains(t, out, "using the dead-letter queue "+o.Queue)
	leasetest.Eventually(t, "the job is dead-lettered", func() bool { return o.QueueDepth(o.Queue) == 1 })
}

func TestStatusPageAndJSONShowTheCancelCommand(t *testing.T) {
	t.Parallel()
	o := newOperator(t, nil)
	worker := startJobConsumer(o.World, "plain")
	worker.receive("order-7", "", "bad")
	command := "fencerider " + strings.Join(o.suggestedCancelCommand(), " ")

	var answer why.Answer
	_, out := o.run("why", "order-7", "--json")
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
	o := newOperator(t, nil)
	o.Settings = append(o.Settings, "FENCERIDER_AUDIT_FILE=")
	worker := startJobConsumer(o.World, "plain")
	worker.receive("order-7", "", "bad")
	words := o.suggestedCancelCommand()
	worker.SignalAndWait(syscall.SIGKILL)

	code, out := o.cancel(words, "--wait", "1s")

	assert.Equal(t, 1, code, out)
	assert.Contains(t, out, `"code":"lease_released"`)
	assert.Regexp(t, `"principal_id":"operator","credential_id":"key_.*"code":"cancel_requested"`, out)
	assert.Contains(t, out, `"reason":"stuck"`)
}
