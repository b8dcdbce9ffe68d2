package clients

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

var (
	// namesLease lets every retry start beside the lost one.
	namesLease = harness.LibraryPolicy{Queue: "lost_job: names_lease"}
	onWrite    = harness.LibraryPolicy{Writes: "acquire: on_write"}
	unleased   = harness.LibraryPolicy{Top: "unleased_writes: pass"}
)

func noop() {}

// libraryScenarios apply to every library.
var libraryScenarios = []libraryScenario{
	{name: "revocation", policy: namesLease, play: func(x *fixture) { x.requireRetryAfter(x.revoke, noop) }},
	{name: "time limit", settings: []string{"FENCERIDER_JOB_TIMEOUT=6s"}, play: func(x *fixture) { x.requireRetryAfter(noop, noop) }},
	{name: "broken connection", reconnects: true, play: func(x *fixture) { x.requireRetryAfter(x.toBroker.Cut, noop) }},
	{name: "restart of the sidecar", reconnects: true, policy: namesLease, play: func(x *fixture) { x.requireRetryAfter(x.kill, x.restart).RequireInterruptedBy(x.revoke) }},
	{name: "short outage of Valkey", play: func(x *fixture) {
		run, _ := x.job("a")

		x.toValkey.SetDown(true)
		leasetest.Eventually(x.T, "the sidecar notices the outage", func() bool { return x.sidecar.Probe("/readyz") != http.StatusOK })
		x.toValkey.SetDown(false)

		x.requireWriteAccepted(run, "a")
		run.Do("check", "ok")
	}},
	{name: "long outage of Valkey", settings: []string{"FENCERIDER_TTL_DEFAULT=6s"}, play: func(x *fixture) {
		x.inTurn = true // the sidecar keeps the message until the stale attempt is over
		x.requireRetryAfter(func() { x.toValkey.SetDown(true) }, func() {
			x.toValkey.SetDown(false)
			x.sidecar.WaitReady()
		})
	}},
	// A quorum queue refuses Celery's prefetch, which is for the whole channel.
	{name: "quorum queue", policy: namesLease, queue: amqp091.Table{"x-queue-type": "quorum"}, env: []string{"WORKER_MULTIPLIER=0"}, play: func(x *fixture) {
		x.requireRetryAfter(x.revoke, noop)
	}},
	{name: "400 jobs through a pool", play: func(x *fixture) {
		const jobs = 400
		for n := range jobs {
			x.worker.Send(harness.LibraryJob{Target: fmt.Sprint("t", n%40)})
		}

		leasetest.EventuallyIn(x.T, 5*time.Minute, "all jobs are done", func() bool { return x.QueueDepth(x.Queue) >= jobs })
		for _, c := range x.Changes() {
			x.wanted = append(x.wanted, fmt.Sprint(c.Token))
		}
		assert.Len(x.T, x.wanted, jobs)
		assert.NotContains(x.T, x.worker.String(), cannotListen)
	}},

	// These are the rows of "When a stale attempt can still write". "broken connection" has the case before its table.
	{name: "another key", policy: onWrite, play: func(x *fixture) {
		stale, _ := x.job("a")
		other, _ := x.job("held")

		stale.RequireInterruptedBy(x.revoke)

		x.requireWriteRefused(stale, "held")
		x.requireWriteRefused(stale, "free")
		x.requireWriteAccepted(other, "held")
	}},
	{name: "after the acknowledgement", policy: onWrite, play: func(x *fixture) {
		over, _ := x.job("a")

		over.Do("ack", "ok")
		later, _ := x.job("a")

		x.requireWriteRefused(over, "a")
		x.requireWriteAccepted(later, "a")
		over.Do("check", "ok")
	}},
	{name: "beside a job without a key", policy: unleased, play: func(x *fixture) {
		stale, _ := x.job("a")
		keyless, _ := x.job("")

		stale.RequireInterruptedBy(x.revoke)

		x.requireWriteRefused(stale, "free")
		x.requireWriteAccepted(keyless, "free")
		keyless.Do("check", "ok")
	}},
	{name: "taken to be over", reconnects: true, policy: harness.LibraryPolicy{Queue: "lost_job: ends_with_channel"}, play: func(x *fixture) {
		stale, next := x.job("a")

		stale.RequireInterruptedBy(x.toBroker.Cut)

		x.requireReplaced(stale, func() *harness.Attempt {
			next().End()
			later, _ := x.job("a")
			return later
		})
	}},
	{name: "closed channel", reconnects: true, play: func(x *fixture) {
		stale, next := x.job("a")

		if x.library == "Celery" { // a task cannot reach its channel
			stale.RequireInterruptedBy(x.toSidecar.Cut)
		} else {
			stale.Do("close", "cancelled")
		}

		x.requireReplaced(stale, next)
	}},
	{name: "restart without a state file", reconnects: true, settings: []string{"FENCERIDER_STATE_FILE=off", "FENCERIDER_TTL_DEFAULT=6s"}, play: func(x *fixture) {
		x.requireRetryAfter(x.kill, x.restart)
	}},

	{name: "own lease", play: func(x *fixture) {
		own := x.sidecar.MustAcquire(`{"target_id":"a"}`)
		run := x.worker.SendControlled(harness.LibraryJob{Own: own})()
		x.sidecar.WaitForSavedLease(own)

		x.kill()
		x.restart()
		leasetest.Eventually(x.T, "the lease is resumed", func() bool {
			events, conn := x.sidecar.DialEvents()
			defer conn.Close()
			return harness.WaitForEvent(x.T, events, "snapshot")["leases"] != nil
		})
		x.requireWriteAccepted(run, "a")
		run.Do("check", "ok")

		run.RequireInterruptedBy(x.revoke)
		x.sidecar.MustAcquire(`{"target_id":"a","wait_ms":10000}`)
		x.requireWriteRefused(run, "a")
	}},
	{name: "observe mode", settings: []string{"FENCERIDER_MODE=observe"}, play: func(x *fixture) {
		run, _ := x.job("a")

		x.requireWriteAccepted(run, "a")
		run.Do("check", "ok")
		assert.NotContains(x.T, x.worker.String(), cannotListen)
	}},
}

// specialScenarios apply to one library each.
var specialScenarios = map[string][]libraryScenario{
	"pika": {
		{name: "without the library the stale attempt writes", env: []string{"WORKER_PLAIN=1"}, play: func(x *fixture) {
			stale, next := x.job("a")

			x.toBroker.Cut()
			next()

			x.requireWriteAccepted(stale, "a")
		}},
		{name: "fork", play: func(x *fixture) {
			run, _ := x.job("a")
			run.Do("fork", "waiting")

			x.revoke()

			require.Equal(x.T, "cancelled", run.ReadLine())
			run.RequireInterruptedBy(noop)
		}},
	},
	"Node": {{name: "fetch", play: func(x *fixture) {
		headers := make(chan http.Header, 1)
		hanging := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			headers <- r.Header
			<-x.T.Context().Done()
		}))
		x.T.Cleanup(hanging.Close)
		run, _ := x.job("a")

		run.Send("fetch " + hanging.URL)
		sent := harness.Receive(x.T, "the request", headers)
		assert.Equal(x.T, "yes", sent.Get("Kept"))
		assert.EqualValues(x.T, run.Token, x.Inspect(sent.Get("Fencerider-Lease")).Token)

		x.revoke()
		assert.Equal(x.T, "LeaseLost", run.ReadLine())
	}}},
}

// celeryScenarios apply to each version of Celery.
var celeryScenarios = []libraryScenario{
	{name: "blocked call", flags: []string{"-c", "1"}, play: func(x *fixture) { checkReplacesProcess(x, (*harness.Attempt).End) }},
	{name: "task that does not stop", flags: []string{"-c", "1"}, env: []string{`WORKER_INSTALL={"grace": 3}`}, play: func(x *fixture) {
		checkReplacesProcess(x, func(*harness.Attempt) {})
	}},
	{name: "loss between a task and its link", play: func(x *fixture) {
		stale, next := x.job("a")
		stale.Do("return", "ok")

		stale.RequireInterruptedBy(x.revoke)

		stale.Do("write a", "") // the process exits
		x.requireWriteAccepted(next(), "a")
	}},
	{name: "subprocess", play: func(x *fixture) {
		stale, next := x.job("a")
		stale.Send("shell")
		commandLine := "/proc/" + stale.ReadLine() + "/cmdline"
		require.FileExists(x.T, commandLine)

		x.revoke()
		require.Equal(x.T, "cancelled", stale.ReadLine())
		stale.End()

		x.requireWriteAccepted(next(), "a")
		leasetest.Eventually(x.T, "the child of the task's shell exits", func() bool {
			running, _ := os.ReadFile(commandLine)
			return len(running) == 0
		})
	}},
	{name: "stop is off", flags: []string{"-c", "1"}, env: []string{`WORKER_INSTALL={"stop": false, "grace": 0}`}, play: checkKeepsProcess},
	{name: "pool of threads", flags: []string{"-P", "threads"}, env: []string{`WORKER_INSTALL={"grace": 0}`}, play: checkKeepsProcess},
	{name: "threads after a new connection", flags: []string{"-P", "threads"}, play: func(x *fixture) { x.requireRetryAfter(x.toBroker.Cut, noop) }},
	{name: "solo pool", flags: []string{"-P", "solo"}, env: []string{`WORKER_INSTALL={"grace": 0}`}, play: checkKeepsProcess},
	{name: "early acknowledgement", policy: onWrite, env: []string{"WORKER_ACKS_EARLY=1"}, play: func(x *fixture) {
		run, _ := x.job("a")
		x.WaitForRelease("a")
		x.awaitWorkerOutput(1, "fencerider does not protect the task work")

		x.requireWriteAccepted(run, "free")
		run.Do("check", "ok")
	}},
}

// checkReplacesProcess checks that a stale attempt is interrupted, and that the pool's one process is a new one for the retry.
func checkReplacesProcess(x *fixture, then func(stale *harness.Attempt)) {
	stale, next := x.job("a")
	stale.Do("block", "waiting")

	x.revoke()
	require.Equal(x.T, "cancelled", stale.ReadLine())
	then(stale)

	second := next()
	assert.NotEqual(x.T, stale.Pid, second.Pid)
	x.requireWriteAccepted(second, "a")
}

// checkKeepsProcess checks that a stale attempt which returns is rejected, and that its process does the retry.
func checkKeepsProcess(x *fixture) {
	stale, next := x.job("a")

	stale.RequireInterruptedBy(x.revoke)
	x.requireWriteRefused(stale, "a")
	stale.End()

	second := next()
	assert.Equal(x.T, stale.Pid, second.Pid)
	x.requireWriteAccepted(second, "a")
	leasetest.Eventually(x.T, "the task is rejected", func() bool { return strings.Contains(x.worker.String(), "the task has lost its lease") })
}
