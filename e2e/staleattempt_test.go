package e2e

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// finishJob counts a job and acknowledges it.
func finishJob(s *harness.Sidecar, d amqp091.Delivery) {
	s.World.T.Helper()
	r, err := harness.IncrementCounter(s, harness.DecodeJob(s.World.T, d), 0)
	require.NoError(s.World.T, err, "%s", d.Body)
	require.Equal(s.World.T, http.StatusCreated, r.Code, "%s: %+v", d.Body, r)
	require.NoError(s.World.T, d.Ack(false), "%s: %+v", d.Body, r)
}

// finishOneJob does one job on a channel of its own.
func finishOneJob(s *harness.Sidecar) {
	s.World.T.Helper()
	ch, jobs := harness.StartConsumer(s, s.World.Queue, 1)
	finishJob(s, harness.AwaitJob(s.World, jobs))
	_ = ch.Close()
}

// assertCounter checks the count in the document of the target x.
func assertCounter(w *harness.World, want float64) {
	w.T.Helper()
	if doc := w.Direct(http.MethodGet, "/x", "", http.StatusOK).JSON(); doc["n"] != want {
		w.T.Errorf("want the count %v: %v", want, doc)
	}
}

func TestStaleAttemptNeverWritesUnderALaterLease(t *testing.T) {
	t.Parallel()
	for name, sig := range map[string]syscall.Signal{"channel closed": 0, "sidecar stopped": syscall.SIGTERM, "sidecar killed": syscall.SIGKILL} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
			w.WithPolicy("delivery.yaml")
			a, b := w.Start("guarded"), w.Start("guarded")
			a.WaitReady()
			b.WaitReady()

			harness.PublishJobs(w, w.Queue, "x")
			ch, jobs := harness.StartConsumer(a, w.Queue, 1)
			old := harness.AwaitJob(w, jobs)

			if sig != 0 {
				a.SignalAndWait(sig)
				a = harness.RestartSidecar(a)
				a.WaitReady()
			}
			_ = ch.Close()
			finishOneJob(b)

			harness.PublishJobs(w, w.Queue, "x")
			_, jobs = harness.StartConsumer(a, w.Queue, 1)
			harness.WaitForJobStatus(a, "blocked by a stale attempt")
			if r, err := harness.IncrementCounter(a, harness.DecodeJob(t, old), 0); err != nil || r.Header.Get("Fencerider-Code") != "lease_lost" {
				t.Errorf("the late write: %v %+v", err, r)
			}
			assertCounter(w, 1)

			if sig == syscall.SIGTERM {
				n, text := harness.ExitCode(w.Command(harness.ClientSettings(a), "begin"))
				require.Zero(t, n, text)
				_, jobs = harness.StartConsumer(a, w.Queue, 1)
			} else {
				_, conn := a.DialEvents()
				fmt.Fprintf(conn, "{\"ack\":%q}\n", old.Headers["x-fencerider-job-lease"])
			}
			finishJob(a, harness.AwaitJob(w, jobs))
			assertCounter(w, 2)
		})
	}
}

// TestStaleAttemptNeverWritesAfterAReplicaThatGotItsToken has neither a registry nor tokens from the clock, as if the
// registration of the forgotten lease had not arrived.
func TestStaleAttemptNeverWritesAfterAReplicaThatGotItsToken(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World("FENCERIDER_REGISTRY=trust-store", "FENCERIDER_ALLOW_VOLATILE_STORE=true")
	w.WithPolicy("delivery.yaml")
	empty := own.BackupAndRestart()
	a := w.Start("guarded")
	a.WaitReady()
	harness.PublishJobs(w, w.Queue, "x")
	ch, jobs := harness.StartConsumer(a, w.Queue, 1)
	old := harness.AwaitJob(w, jobs)
	_ = ch.Close()
	w.WaitForRelease("x")

	own.Restore(empty)
	b := w.Start("guarded")
	b.WaitReady()
	ch, jobs = harness.StartConsumer(b, w.Queue, 1)
	again := harness.AwaitJob(w, jobs)
	leasetest.Eventually(t, "the store accepts writes", func() bool {
		r, err := harness.IncrementCounter(b, harness.DecodeJob(t, again), 0)
		return err == nil && r.Code == http.StatusCreated
	})
	if err := again.Ack(false); err != nil || w.DocumentToken("x") != 1 {
		t.Fatalf("the other replica has written with token %d: %v", w.DocumentToken("x"), err)
	}
	w.WaitForRelease("x")
	_ = ch.Close()

	harness.PublishJobs(w, w.Queue, "x")
	harness.StartConsumer(a, w.Queue, 1)
	leasetest.Eventually(t, "the next job is handed out or blocked", func() bool {
		status := a.StatusJSON(t)
		return strings.Contains(status, "blocked by a stale attempt") || strings.Contains(status, `"state":"in_hand"`)
	})
	if r, err := harness.IncrementCounter(a, harness.DecodeJob(t, old), 0); err != nil || r.Header.Get("Fencerider-Code") != "lease_lost" {
		t.Errorf("the late write: %v %+v", err, r)
	}
	assertCounter(w, 1)
}

// TestSingleReplicaRetriesOnlyTheJobThatLostItsLease has a worker that nobody restarts, and whose first run may go on.
func TestSingleReplicaRetriesOnlyTheJobThatLostItsLease(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	w.WithPolicy("delivery.yaml")
	broker, url := harness.Link(t, w.AMQP)
	s := w.Start("guarded", "FENCERIDER_AMQP_URL="+url)
	s.WaitReady()

	harness.PublishJobs(w, w.Queue, "x", "x", "x")
	_, jobs := harness.StartConsumer(s, w.Queue, 1)
	old := harness.AwaitJob(w, jobs)

	broker.Cut()
	_, jobs = harness.StartConsumer(s, w.Queue, 1)
	finishJob(s, harness.AwaitJob(w, jobs))

	harness.WaitForJobStatus(s, "blocked by a stale attempt")
	if r, err := harness.IncrementCounter(s, harness.DecodeJob(t, old), 0); err != nil || r.Header.Get("Fencerider-Code") != "lease_lost" {
		t.Errorf("the late write: %v %+v", err, r)
	}
	if !strings.Contains(s.Logs(), "this worker has no supervisor to restart it") {
		t.Error("the log does not say why jobs wait")
	}

	_, conn := s.DialEvents()
	fmt.Fprintf(conn, "{\"ack\":%q}\n", old.Headers["x-fencerider-job-lease"])
	for range 2 {
		finishJob(s, harness.AwaitJob(w, jobs))
	}
	assertCounter(w, 3)
}

// TestStaleAttemptRestartsItsWorker plays the worker's part itself. The supervised command only tells of its starts.
func TestStaleAttemptRestartsItsWorker(t *testing.T) {
	t.Parallel()
	for name, supervise := range harness.QueueSupervisors() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, out := harness.NewRecommendedWorld(t, harness.WorkerLogin), &harness.Output{}
			w.WithPolicy("delivery.yaml")
			// No lease is meant to expire here, and the other job keeps its own for most of the test.
			w.Settings = append(w.Settings, "FENCERIDER_TTL_DEFAULT=30s")
			a, b := supervise(t, w, out), w.Start("guarded")
			a.WaitReady()
			b.WaitReady()
			a.WaitForOutput(out, "start")

			harness.PublishJobs(w, w.Queue+"-back", "y")
			_, others := harness.StartConsumer(a, w.Queue+"-back", 1)
			other := harness.AwaitJob(w, others)

			harness.PublishJobs(w, w.Queue, "x")
			ch, jobs := harness.StartConsumer(a, w.Queue, 1)
			harness.AwaitJob(w, jobs)
			_ = ch.Close()
			finishOneJob(b)

			harness.PublishJobs(w, w.Queue, "x")
			harness.StartConsumer(a, w.Queue, 1)
			harness.WaitForJobStatus(a, "the worker will be restarted once its other jobs have finished")
			if out.String() != "start\n" {
				t.Fatal("the worker was restarted under a job")
			}

			finishJob(a, other)
			a.WaitForOutput(out, "start\nstart\n")
			finishOneJob(a)
			assertCounter(w, 2)
			if n := w.QueueDepth(w.Queue + "-back"); n != 0 {
				t.Errorf("the other job has come back %d times", n)
			}
		})
	}
}

func TestFollowRestartsAQueueWorkerWhoseJobsAreUnknown(t *testing.T) {
	t.Parallel()
	w, out := harness.NewRecommendedWorld(t, harness.WorkerLogin), &harness.Output{}
	w.WithPolicy("delivery.yaml")
	s := w.Start("guarded", "FENCERIDER_STATE_FILE=off")
	w.StartWith("guarded", out, []string{"follow", "--", "sh", "-c", "echo start; exec sleep 300"}, harness.ClientSettings(s)...)
	s.WaitForOutput(out, "start")
	s.SignalAndWait(syscall.SIGKILL)
	harness.RestartSidecar(s).WaitForOutput(out, "start\nstart\n")
}

func TestFollowExitsWithoutALeaseOrAPolicy(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	s := w.Start("guarded")
	n, text := harness.ExitCode(w.Command(harness.ClientSettings(s), "follow", "--", "true"))
	assert.Equal(t, 2, n, text)
	assert.Contains(t, text, "this sidecar has no fixed key")
}

// The acknowledgement of a stale attempt ends it, and with it the refusal of its writes. The messages that the worker has sent
// before must be decided first.
func TestAckOfAStaleAttemptIsOrderedAfterItsMessages(t *testing.T) {
	t.Parallel()
	for _, rule := range []string{"", "acquire: on_write, "} {
		for _, way := range []string{"its channel", "another connection"} {
			t.Run(rule+way, func(t *testing.T) {
				t.Parallel()
				w := harness.NewWorld(t)
				w.WithJobs()
				policy, err := os.ReadFile(w.Policy)
				require.NoError(t, err)
				harness.MustWrite(t, w.Policy, strings.Replace(string(policy), "routing_key:", rule+"routing_key:", 1))
				a, b := w.Start("plain", "FENCERIDER_LEND_PAUSE=1s", "FENCERIDER_TTL_DEFAULT=2m"), w.Start("plain")
				a.WaitReady()
				b.WaitReady()
				result := func(ch *amqp091.Channel, body string) {
					m := amqp091.Publishing{Headers: amqp091.Table{"target": "x"}, Body: []byte(body)}
					require.NoError(t, ch.Publish("", w.Queue, false, false, m))
				}

				harness.PublishJobs(w, w.Queue+"-jobs", "x", "x")
				ch, jobs := harness.StartConsumer(a, w.Queue+"-jobs", 1)
				require.NoError(t, harness.ExpectNextJob(w, jobs, 0).Ack(false))
				old := harness.ExpectNextJob(w, jobs, 1)
				require.NoError(t, ch.Cancel(old.ConsumerTag, false))
				results := ch
				if way == "another connection" {
					results, err = a.Worker().Conn.Channel()
					require.NoError(t, err)
				}
				closed := results.NotifyClose(make(chan *amqp091.Error, 1))

				w.InvalidateLease(harness.Identity(t, "x"), leaseclient.StateReleased)
				next, jobs := harness.StartConsumer(b, w.Queue+"-jobs", 1)
				again := harness.ExpectNextJob(w, jobs, 1)
				result(next, "fresh")
				require.NoError(t, again.Ack(false))
				require.NoError(t, next.Close())
				<-time.After(1500 * time.Millisecond) // the pause after an operator's release

				// The sidecar finds the message and the acknowledgement at the same moment.
				a.Signal(syscall.SIGSTOP)
				result(results, "stale"+strings.Repeat(" ", 32<<10))
				require.NoError(t, old.Ack(false))
				a.Signal(syscall.SIGCONT)

				var arrived []string
				leasetest.Eventually(t, "the stale message is refused or arrives", func() bool {
					for _, m := range w.DrainQueue() {
						arrived = append(arrived, strings.TrimSpace(string(m.Body)))
					}
					return len(closed) > 0 && len(arrived) > 0 || len(arrived) > 1
				})
				assert.Equal(t, []string{"fresh"}, arrived)
				assert.NotContains(t, a.Logs(), "a result is lost")
			})
		}
	}
}
