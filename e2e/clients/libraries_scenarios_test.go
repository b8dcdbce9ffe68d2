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
	// namesLease lets every second run start beside the lost one.
	namesLease = harness.LibraryPolicy{Queue: "lost_job: names_lease"}
	onWrite    = harness.LibraryPolicy{Writes: "acquire: on_write"}
	unleased   = harness.LibraryPolicy{Top: "unleased_writes: pass"}
)

func nothing() {}

// libraryScenarios apply to every library.
var libraryScenarios = []libraryScenario{
	{name: "revocation", policy: namesLease, play: func(x *stage) { x.redone(x.revoke, nothing) }},
	{name: "time limit", settings: []string{"FENCERIDER_JOB_TIMEOUT=6s"}, play: func(x *stage) { x.redone(nothing, nothing) }},
	{name: "broken connection", reconnects: true, play: func(x *stage) { x.redone(x.toBroker.Cut, nothing) }},
	{name: "restart of the sidecar", reconnects: true, policy: namesLease, play: func(x *stage) { x.redone(x.kill, x.startAgain).CancelledBy(x.revoke) }},
	{name: "short outage of Valkey", play: func(x *stage) {
		run, _ := x.job("a")

		x.toValkey.Down(true)
		leasetest.Eventually(x.T, "the sidecar notices the outage", func() bool { return x.sidecar.Probe("/readyz") != http.StatusOK })
		x.toValkey.Down(false)

		x.writes(run, "a")
		run.Do("check", "ok")
	}},
	{name: "long outage of Valkey", settings: []string{"FENCERIDER_TTL_DEFAULT=6s"}, play: func(x *stage) {
		x.inTurn = true // the sidecar keeps the message until the lost run is over
		x.redone(func() { x.toValkey.Down(true) }, func() {
			x.toValkey.Down(false)
			x.sidecar.Ready()
		})
	}},
	// A quorum queue refuses Celery's prefetch, which is for the whole channel.
	{name: "quorum queue", policy: namesLease, queue: amqp091.Table{"x-queue-type": "quorum"}, env: []string{"WORKER_MULTIPLIER=0"}, play: func(x *stage) {
		x.redone(x.revoke, nothing)
	}},
	{name: "400 jobs through a pool", play: func(x *stage) {
		const jobs = 400
		for n := range jobs {
			x.worker.Send(harness.LibraryJob{Target: fmt.Sprint("t", n%40)})
		}

		leasetest.EventuallyIn(x.T, 5*time.Minute, "all jobs are done", func() bool { return x.Waiting(x.Queue) >= jobs })
		for _, c := range x.Changes() {
			x.wanted = append(x.wanted, fmt.Sprint(c.Token))
		}
		assert.Len(x.T, x.wanted, jobs)
		assert.NotContains(x.T, x.worker.String(), cannotListen)
	}},

	// These are the rows of "When a lost run can still write". "broken connection" has the case before its table.
	{name: "another key", policy: onWrite, play: func(x *stage) {
		lost, _ := x.job("a")
		other, _ := x.job("held")

		lost.CancelledBy(x.revoke)

		x.isRefused(lost, "held")
		x.isRefused(lost, "free")
		x.writes(other, "held")
	}},
	{name: "after the acknowledgement", policy: onWrite, play: func(x *stage) {
		over, _ := x.job("a")

		over.Do("ack", "ok")
		later, _ := x.job("a")

		x.isRefused(over, "a")
		x.writes(later, "a")
		over.Do("check", "ok")
	}},
	{name: "beside a job without a key", policy: unleased, play: func(x *stage) {
		lost, _ := x.job("a")
		keyless, _ := x.job("")

		lost.CancelledBy(x.revoke)

		x.isRefused(lost, "free")
		x.writes(keyless, "free")
		keyless.Do("check", "ok")
	}},
	{name: "taken to be over", reconnects: true, policy: harness.LibraryPolicy{Queue: "lost_job: ends_with_channel"}, play: func(x *stage) {
		lost, next := x.job("a")

		lost.CancelledBy(x.toBroker.Cut)

		x.replaced(lost, func() *harness.Run {
			next().End()
			later, _ := x.job("a")
			return later
		})
	}},
	{name: "closed channel", reconnects: true, play: func(x *stage) {
		lost, next := x.job("a")

		if x.library == "Celery" { // a task cannot reach its channel
			lost.CancelledBy(x.toSidecar.Cut)
		} else {
			lost.Do("close", "cancelled")
		}

		x.replaced(lost, next)
	}},
	{name: "restart without a state file", reconnects: true, settings: []string{"FENCERIDER_STATE_FILE=off", "FENCERIDER_TTL_DEFAULT=6s"}, play: func(x *stage) {
		x.redone(x.kill, x.startAgain)
	}},

	{name: "own lease", play: func(x *stage) {
		own := x.sidecar.Acquired(`{"target_id":"a"}`)
		run := x.worker.Direct(harness.LibraryJob{Own: own})()
		x.sidecar.Saved(own)

		x.kill()
		x.startAgain()
		leasetest.Eventually(x.T, "the lease is resumed", func() bool {
			events, conn := x.sidecar.Talks()
			defer conn.Close()
			return harness.Until(x.T, events, "snapshot")["leases"] != nil
		})
		x.writes(run, "a")
		run.Do("check", "ok")

		run.CancelledBy(x.revoke)
		x.sidecar.Acquired(`{"target_id":"a","wait_ms":10000}`)
		x.isRefused(run, "a")
	}},
	{name: "observe mode", settings: []string{"FENCERIDER_MODE=observe"}, play: func(x *stage) {
		run, _ := x.job("a")

		x.writes(run, "a")
		run.Do("check", "ok")
		assert.NotContains(x.T, x.worker.String(), cannotListen)
	}},
}

// specialScenarios apply to one library each.
var specialScenarios = map[string][]libraryScenario{
	"pika": {
		{name: "without the library the lost run writes", env: []string{"WORKER_PLAIN=1"}, play: func(x *stage) {
			lost, next := x.job("a")

			x.toBroker.Cut()
			next()

			x.writes(lost, "a")
		}},
		{name: "fork", play: func(x *stage) {
			run, _ := x.job("a")
			run.Do("fork", "waiting")

			x.revoke()

			require.Equal(x.T, "cancelled", run.Hear())
			run.CancelledBy(nothing)
		}},
	},
	"Node": {{name: "fetch", play: func(x *stage) {
		headers := make(chan http.Header, 1)
		hanging := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			headers <- r.Header
			<-x.T.Context().Done()
		}))
		x.T.Cleanup(hanging.Close)
		run, _ := x.job("a")

		run.Tell("fetch " + hanging.URL)
		sent := harness.Next(x.T, "the request", headers)
		assert.Equal(x.T, "yes", sent.Get("Kept"))
		assert.EqualValues(x.T, run.Token, x.Inspect(sent.Get("Fencerider-Lease")).Token)

		x.revoke()
		assert.Equal(x.T, "LeaseLost", run.Hear())
	}}},
}

// celeryScenarios apply to each version of Celery.
var celeryScenarios = []libraryScenario{
	{name: "blocked call", flags: []string{"-c", "1"}, play: func(x *stage) { replacesProcess(x, (*harness.Run).End) }},
	{name: "task that does not stop", flags: []string{"-c", "1"}, env: []string{`WORKER_INSTALL={"grace": 3}`}, play: func(x *stage) {
		replacesProcess(x, func(*harness.Run) {})
	}},
	{name: "loss between a task and its link", play: func(x *stage) {
		lost, next := x.job("a")
		lost.Do("return", "ok")

		lost.CancelledBy(x.revoke)

		lost.Do("write a", "") // the process exits
		x.writes(next(), "a")
	}},
	{name: "subprocess", play: func(x *stage) {
		lost, next := x.job("a")
		lost.Tell("shell")
		commandLine := "/proc/" + lost.Hear() + "/cmdline"
		require.FileExists(x.T, commandLine)

		x.revoke()
		require.Equal(x.T, "cancelled", lost.Hear())
		lost.End()

		x.writes(next(), "a")
		leasetest.Eventually(x.T, "the child of the task's shell exits", func() bool {
			running, _ := os.ReadFile(commandLine)
			return len(running) == 0
		})
	}},
	{name: "stop is off", flags: []string{"-c", "1"}, env: []string{`WORKER_INSTALL={"stop": false, "grace": 0}`}, play: keepsProcess},
	{name: "pool of threads", flags: []string{"-P", "threads"}, env: []string{`WORKER_INSTALL={"grace": 0}`}, play: keepsProcess},
	{name: "threads after a new connection", flags: []string{"-P", "threads"}, play: func(x *stage) { x.redone(x.toBroker.Cut, nothing) }},
	{name: "solo pool", flags: []string{"-P", "solo"}, env: []string{`WORKER_INSTALL={"grace": 0}`}, play: keepsProcess},
	{name: "early acknowledgement", policy: onWrite, env: []string{"WORKER_ACKS_EARLY=1"}, play: func(x *stage) {
		run, _ := x.job("a")
		x.Released("a")
		x.workerSays(1, "fencerider does not protect the task work")

		x.writes(run, "free")
		run.Do("check", "ok")
	}},
}

// replacesProcess checks that a lost task is interrupted, and that the pool's one process is a new one for the second run.
func replacesProcess(x *stage, then func(lost *harness.Run)) {
	lost, next := x.job("a")
	lost.Do("block", "waiting")

	x.revoke()
	require.Equal(x.T, "cancelled", lost.Hear())
	then(lost)

	second := next()
	assert.NotEqual(x.T, lost.Pid, second.Pid)
	x.writes(second, "a")
}

// keepsProcess checks that a lost task which returns is rejected, and that its process does the second run.
func keepsProcess(x *stage) {
	lost, next := x.job("a")

	lost.CancelledBy(x.revoke)
	x.isRefused(lost, "a")
	lost.End()

	second := next()
	assert.Equal(x.T, lost.Pid, second.Pid)
	x.writes(second, "a")
	leasetest.Eventually(x.T, "the task is rejected", func() bool { return strings.Contains(x.worker.String(), "the task has lost its lease") })
}
