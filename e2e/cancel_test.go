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

// onCall is a world with the operator's API key and an audit file.
type onCall struct {
	*harness.World
	dir string
}

func withOperator(w *harness.World) onCall {
	w.T.Helper()
	o := onCall{World: w, dir: w.T.TempDir()}
	harness.CreateOperatorKey(w.T, o.dir)
	w.Settings = append(w.Settings,
		"FENCERIDER_API_KEYS_FILE="+filepath.Join(o.dir, "keys.json"),
		"FENCERIDER_API_PEPPER_FILE="+filepath.Join(o.dir, "pepper"),
		"FENCERIDER_AUDIT_FILE="+filepath.Join(o.dir, "audit"))
	return o
}

// newOnCall returns a world whose rejected jobs go to its queue. Its rule gives up no job of a test.
func newOnCall(t *testing.T, arguments amqp091.Table) onCall {
	t.Helper()
	return withOperator(limitedWorld(t, 1000, arguments))
}

// runs runs a command with the settings, and no running sidecar.
func (o onCall) runs(words ...string) (int, string) {
	o.T.Helper()
	services := leasetest.Service(o.T, "FENCERIDER_TEST_SERVICES_DIR")
	env := []string{"FENCERIDER_SOCKET_DIR=" + o.dir, "RABBITMQCTL=deploy/services.sh ctl " + services}
	return harness.ExitCode(o.Command(env, words...))
}

// withKey adds the operator's API key and further flags to a command.
func (o onCall) withKey(words []string, flags ...string) []string {
	return slices.Concat(words, flags, []string{"--env-file", filepath.Join(o.dir, "operator.env")})
}

// cancels runs a command that `why` has advised, without the check of dead letters.
func (o onCall) cancels(words []string, flags ...string) (int, string) {
	o.T.Helper()
	return o.runs(o.withKey(words, append(flags, "--may-delete")...)...)
}

var cancelLine = regexp.MustCompile(`(?m)^ +fencerider (cancel .*)`)

// advice waits until `why order-7` prints the command that cancels, and returns its words.
func (o onCall) advice() (words []string) {
	o.T.Helper()
	leasetest.Eventually(o.T, "why advises a cancellation", func() bool {
		_, out := o.runs("why", "order-7")
		if line := cancelLine.FindStringSubmatch(out); line != nil {
			words = strings.Fields(line[1])
		}
		return words != nil
	})
	return words
}

// audited returns the code, the principal and the reason of each privileged event.
func (o onCall) audited() (events []string) {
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

func TestCancelledRunCannotWriteAndItsKeyGoesOn(t *testing.T) {
	t.Parallel()
	for name, arguments := range map[string]amqp091.Table{
		"classic": nil,
		"single":  {"x-queue-type": "quorum", "x-delivery-limit": 20, "x-single-active-consumer": true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOnCall(t, arguments)
			worker := startTaker(o.World, "plain")
			hung := worker.gets("order-7", "", "bad")
			sendJob(o.World, "order-7", "next")
			words := o.advice()

			code, out := o.cancels(words)

			require.Zero(t, code, out)
			assert.Equal(t, "bad", deadLetter(o.World).MessageId)
			assert.Equal(t, http.StatusForbidden, sendThrough(worker.Sidecar, http.MethodPut, "/late", `{"target":"order-7"}`).Code)
			o.Direct(http.MethodGet, "/late", "", http.StatusNotFound)

			require.NoError(t, hung.Nack(false, true))
			assert.Equal(t, "next", awaitJob(o.World, worker.jobs).MessageId)
			worker.Wrote("next", `{"target":"order-7"}`)

			code, out = o.cancels(words)
			assert.Equal(t, 8, code, "the repeated command: %s", out)
			assert.ElementsMatch(t, []string{"cancel_requested operator stuck", "lease_released operator stuck", "job_rejected operator stuck"}, o.audited())
			prints(worker.Sidecar, "failures", "rejected (cancelled) order-7", "an operator has cancelled the job: stuck")
			assert.Equal(t, []string{"bad"}, failedIDs(worker.Sidecar, "--all"))
		})
	}
}

func TestCancelFindsAJobThatAFullReportOmits(t *testing.T) {
	t.Parallel()
	const olderJobs = 510
	o := newOnCall(t, nil)
	s := o.Start("plain", "FENCERIDER_TTL_DEFAULT=2m")
	s.Ready()
	_, jobs := taker(s, o.Queue+"-jobs", olderJobs+1)
	for i := range olderJobs {
		sendJob(o.World, fmt.Sprint("older-", i), "healthy")
	}
	for range olderJobs {
		awaitJob(o.World, jobs)
	}
	leasetest.Eventually(t, "the sidecar's report is full", func() bool {
		_, out := o.runs("why", "older-0")
		return strings.Contains(out, "more jobs and leases than its report holds")
	})
	sendJob(o.World, "order-7", "bad")
	awaitJob(o.World, jobs)

	var offer []string
	leasetest.Eventually(t, "cancel offers the job", func() bool {
		_, out := o.runs("cancel", "order-7")
		offer = cancelLine.FindStringSubmatch(out)
		return offer != nil
	})
	code, out := o.cancels(strings.Fields(offer[1]))

	require.Zero(t, code, out)
	assert.Equal(t, "bad", deadLetter(o.World).MessageId)
}

// restartAdvice waits until `why order-7` prints the command that also restarts the worker, and returns its words.
func (o onCall) restartAdvice() []string {
	o.T.Helper()
	words := append(o.advice(), "--restart-worker")
	leasetest.Eventually(o.T, "why advises a restart", func() bool {
		_, out := o.runs("why", "order-7")
		return strings.Contains(out, strings.Join(words, " ")+"\n")
	})
	return words
}

// The test plays the worker's part. The supervised command outlives SIGTERM until the test lets it exit.
func TestRequestedRestartLetsNoStaleWritePassAndLosesNoJob(t *testing.T) {
	t.Parallel()
	const outlivesSIGTERM = `trap 'echo term' TERM; echo start; until rm "$1/exit" 2>/dev/null; do sleep 0.1; done`
	o, out := newOnCall(t, nil), &harness.Output{}
	s := o.StartWith("plain", out, []string{"exec", "--grace", "5m", "--", "sh", "-c", outlivesSIGTERM, "sh", o.dir}, "FENCERIDER_TTL_DEFAULT=2m")
	exits := func() { harness.MustWrite(t, filepath.Join(o.dir, "exit"), "") }
	t.Cleanup(exits)
	s.Says(out, "start")
	old := jobTaker{Sidecar: s}
	old.channel, old.jobs = taker(s, o.Queue+"-jobs", 4)
	old.gets("order-7", "", "bad")
	old.gets("order-8", "", "buffered")
	words := o.restartAdvice()

	outcome := harness.Meanwhile(t, func() string { _, said := o.cancels(words); return said })
	assert.Equal(t, "bad", deadLetter(o.World).MessageId)
	sendJob(o.World, "order-7", "next")
	sendJob(o.World, "order-9", "other")
	s.Says(out, "term")

	assert.Equal(t, http.StatusForbidden, sendThrough(s, http.MethodPut, "/late", `{"target":"order-7"}`).Code)
	assert.Empty(t, old.jobs, "the hung worker gets no job")

	exits()
	s.Says(out, "term\nstart")
	_, jobs := taker(s, o.Queue+"-jobs", 4)
	var done []string
	for range 3 {
		job := awaitJob(o.World, jobs)
		s.Wrote(job.MessageId, fmt.Sprintf(`{"target":%q}`, job.Headers["target"]))
		require.NoError(t, job.Ack(false))
		done = append(done, job.MessageId)
	}

	assert.ElementsMatch(t, []string{"buffered", "next", "other"}, done)
	o.Direct(http.MethodGet, "/late", "", http.StatusNotFound)
	assert.Contains(t, outcome(), "\nthe run is over\n")
	assert.Equal(t, 1, strings.Count(s.Logs(), "the worker is restarted, since a cancelled run goes on"))
}

func TestJobThatIsRequeuedForEverIsCancelled(t *testing.T) {
	t.Parallel()
	o := newOnCall(t, nil)
	worker := startTaker(o.World, "plain")
	sendJob(o.World, "order-7", "bad")
	sendJob(o.World, "order-7", "next")
	next := harness.Meanwhile(t, func() string {
		for job := range worker.jobs {
			if job.MessageId != "bad" || job.Nack(false, true) != nil {
				return job.MessageId
			}
		}
		return ""
	})
	prints(worker.Sidecar, "why order-7", "in every run")

	code, out := o.cancels([]string{"cancel", "order-7", "--job", "bad", "--reason", "it fails"})

	require.Zero(t, code, out)
	assert.Equal(t, "bad", deadLetter(o.World).MessageId)
	assert.Equal(t, "next", next())
}

func TestJobIsCancelledWhileNoSidecarRuns(t *testing.T) {
	t.Parallel()
	o := newOnCall(t, nil)
	killed := startTaker(o.World, "plain")
	killed.gets("order-7", "", "bad")
	sendJob(o.World, "order-7", "next")
	killed.leaves()
	killed.Stop()
	words := o.advice()

	code, out := o.cancels(words, "--wait", "100ms")
	assert.Equal(t, 1, code, out)

	outcome := harness.Meanwhile(t, func() string { _, out := o.cancels(words, "--wait", "2m"); return out })
	leasetest.Eventually(t, "the second request is audited", func() bool { return len(o.audited()) == 2 })
	restarted := startTaker(o.World, "plain")

	assert.Contains(t, outcome(), "cancelled: RabbitMQ has received")
	assert.Equal(t, "bad", deadLetter(o.World).MessageId)
	assert.Equal(t, "next", awaitJob(o.World, restarted.jobs).MessageId)
}

func TestCancelReportsNoSuccessThatRabbitMQHasNotSeen(t *testing.T) {
	t.Parallel()
	o := newOnCall(t, nil)
	broker, brokerURL := harness.Link(t, o.AMQP)
	worker := startTaker(o.World, "plain", "FENCERIDER_AMQP_URL="+brokerURL)
	worker.gets("order-7", "", "bad")
	words := o.advice()
	defer broker.HoldRequests()()

	code, out := o.cancels(words, "--wait", "2s")

	assert.Equal(t, 6, code, out)
	assert.Zero(t, o.Waiting(o.Queue), "dead letters")
}

func TestCancelNeedsTheKeyAndDeadLetters(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	o, queue := withOperator(w), w.Queue+"-jobs"
	worker := startTaker(w, "plain")
	worker.gets("order-7", "", "bad")
	words := o.advice()

	code, out := o.runs("cancel", "order-7")
	assert.Equal(t, 2, code, out)
	assert.Contains(t, out, strings.Join(words, " "))

	code, out = o.runs(words...)
	assert.Equal(t, 7, code, out)
	withKey := strings.Fields(cancelLine.FindStringSubmatch(out)[1])

	code, out = o.runs(withKey...)
	assert.Equal(t, 1, code, out)
	assert.Contains(t, out, "fencerider dead-letters keep "+queue)
	worker.Wrote("still-running", `{"target":"order-7"}`)

	code, out = o.runs("dead-letters", "keep", queue)
	require.Zero(t, code, out)
	t.Cleanup(func() { _, _ = w.Channel.QueueDelete(queue+".dead", false, false, false) })
	code, out = o.runs(withKey...)

	require.Zero(t, code, out)
	leasetest.Eventually(t, "the job is a dead letter", func() bool { return w.Waiting(queue+".dead") == 1 })
	assert.Contains(t, o.audited(), "invalid_credential  stuck")
}

func TestCancelRefusesAQueueWithItsOwnExchange(t *testing.T) {
	t.Parallel()
	o := newOnCall(t, nil)
	startTaker(o.World, "plain").gets("order-7", "", "bad")

	code, out := o.runs(o.withKey(o.advice())...)

	assert.Equal(t, 1, code, out)
	assert.Contains(t, out, "has its own dead-letter exchange")
}

func TestPageAndJSONHaveTheCommandThatCancels(t *testing.T) {
	t.Parallel()
	o := newOnCall(t, nil)
	worker := startTaker(o.World, "plain")
	worker.gets("order-7", "", "bad")
	command := "fencerider " + strings.Join(o.advice(), " ")

	var answer why.Answer
	_, out := o.runs("why", "order-7", "--json")
	require.NoError(t, json.Unmarshal([]byte(out), &answer), out)
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+worker.Admin+"/?key=order-7", nil)
	require.NoError(t, err)
	page, err := o.Send(request)

	require.NoError(t, err)
	assert.Contains(t, page.Body, command)
	assert.Equal(t, command, answer.Locks[0].Begun[0].Command(answer.Locks[0].Identity))
}

func TestCancelThatRejectsNothingPrintsItsAuditIfNothingKeepsIt(t *testing.T) {
	t.Parallel()
	o := newOnCall(t, nil)
	o.Settings = append(o.Settings, "FENCERIDER_AUDIT_FILE=")
	worker := startTaker(o.World, "plain")
	worker.gets("order-7", "", "bad")
	words := o.advice()
	worker.Ended(syscall.SIGKILL)

	code, out := o.cancels(words, "--wait", "1s")

	assert.Equal(t, 1, code, out)
	assert.Contains(t, out, `"code":"lease_released"`)
	assert.Regexp(t, `"principal_id":"operator","credential_id":"key_.*"code":"cancel_requested"`, out)
	assert.Contains(t, out, `"reason":"stuck"`)
}
