package e2e

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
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

// clientSettings returns the settings of a command that talks to a sidecar.
func clientSettings(s *harness.Sidecar) []string {
	return []string{"FENCERIDER_SOCKET_DIR=" + filepath.Join(s.Dir, "s"), "FENCERIDER_ADMIN_LISTEN=" + s.Admin}
}

// waitForJobStatus waits until `fencerider status` has a text.
func waitForJobStatus(s *harness.Sidecar, text string) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "the status says "+text, func() bool { return statusHas(s, text) })
}

func statusHas(s *harness.Sidecar, text string) bool {
	_, out := harness.ExitCode(s.World.Command(clientSettings(s), "status"))
	return strings.Contains(out, text)
}

// awaitJob returns the next delivery.
func awaitJob(w *harness.World, jobs <-chan amqp091.Delivery) amqp091.Delivery {
	w.T.Helper()
	select {
	case d, ok := <-jobs:
		if ok {
			return d
		}
	case <-time.After(30 * time.Second):
	}
	w.T.Fatal("no job has come")
	return amqp091.Delivery{}
}

// finishJob counts a job and acknowledges it.
func finishJob(s *harness.Sidecar, d amqp091.Delivery) {
	s.World.T.Helper()
	r, err := incrementCounter(s, decodeJob(s.World.T, d), 0)
	require.NoError(s.World.T, err, "%s", d.Body)
	require.Equal(s.World.T, http.StatusCreated, r.Code, "%s: %+v", d.Body, r)
	require.NoError(s.World.T, d.Ack(false), "%s: %+v", d.Body, r)
}

// finishOneJob does one job on a channel of its own.
func finishOneJob(s *harness.Sidecar) {
	s.World.T.Helper()
	ch, jobs := startConsumer(s, s.World.Queue, 1)
	finishJob(s, awaitJob(s.World, jobs))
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

			publishJobs(w, w.Queue, "x")
			ch, jobs := startConsumer(a, w.Queue, 1)
			old := awaitJob(w, jobs)

			if sig != 0 {
				a.SignalAndWait(sig)
				a = restartSidecar(a)
				a.WaitReady()
			}
			_ = ch.Close()
			finishOneJob(b)

			publishJobs(w, w.Queue, "x")
			_, jobs = startConsumer(a, w.Queue, 1)
			waitForJobStatus(a, "blocked by a stale attempt")
			if r, err := incrementCounter(a, decodeJob(t, old), 0); err != nil || r.Header.Get("Fencerider-Code") != "lease_lost" {
				t.Errorf("the late write: %v %+v", err, r)
			}
			assertCounter(w, 1)

			if sig == syscall.SIGTERM {
				n, text := harness.ExitCode(w.Command(clientSettings(a), "begin"))
				require.Zero(t, n, text)
				_, jobs = startConsumer(a, w.Queue, 1)
			} else {
				_, conn := a.DialEvents()
				fmt.Fprintf(conn, "{\"ack\":%q}\n", old.Headers["x-fencerider-job-lease"])
			}
			finishJob(a, awaitJob(w, jobs))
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
	publishJobs(w, w.Queue, "x")
	ch, jobs := startConsumer(a, w.Queue, 1)
	old := awaitJob(w, jobs)
	_ = ch.Close()
	w.WaitForRelease("x")

	own.Restore(empty)
	b := w.Start("guarded")
	b.WaitReady()
	ch, jobs = startConsumer(b, w.Queue, 1)
	again := awaitJob(w, jobs)
	leasetest.Eventually(t, "the store accepts writes", func() bool {
		r, err := incrementCounter(b, decodeJob(t, again), 0)
		return err == nil && r.Code == http.StatusCreated
	})
	if err := again.Ack(false); err != nil || w.DocumentToken("x") != 1 {
		t.Fatalf("the other replica has written with token %d: %v", w.DocumentToken("x"), err)
	}
	w.WaitForRelease("x")
	_ = ch.Close()

	publishJobs(w, w.Queue, "x")
	startConsumer(a, w.Queue, 1)
	leasetest.Eventually(t, "the next job is handed out or blocked", func() bool {
		status := a.StatusJSON(t)
		return strings.Contains(status, "blocked by a stale attempt") || strings.Contains(status, `"state":"in_hand"`)
	})
	if r, err := incrementCounter(a, decodeJob(t, old), 0); err != nil || r.Header.Get("Fencerider-Code") != "lease_lost" {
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

	publishJobs(w, w.Queue, "x", "x", "x")
	_, jobs := startConsumer(s, w.Queue, 1)
	old := awaitJob(w, jobs)

	broker.Cut()
	_, jobs = startConsumer(s, w.Queue, 1)
	finishJob(s, awaitJob(w, jobs))

	waitForJobStatus(s, "blocked by a stale attempt")
	if r, err := incrementCounter(s, decodeJob(t, old), 0); err != nil || r.Header.Get("Fencerider-Code") != "lease_lost" {
		t.Errorf("the late write: %v %+v", err, r)
	}
	if !strings.Contains(s.Logs(), "this worker has no supervisor to restart it") {
		t.Error("the log does not say why jobs wait")
	}

	_, conn := s.DialEvents()
	fmt.Fprintf(conn, "{\"ack\":%q}\n", old.Headers["x-fencerider-job-lease"])
	for range 2 {
		finishJob(s, awaitJob(w, jobs))
	}
	assertCounter(w, 3)
}

// queueSupervisors returns the ways to run a worker so that its sidecar can restart it. That worker only prints "start".
func queueSupervisors() map[string]func(t *testing.T, w *harness.World, out *harness.Output) *harness.Sidecar {
	const script = "echo start; exec sleep 300"
	return map[string]func(t *testing.T, w *harness.World, out *harness.Output) *harness.Sidecar{
		"exec": func(_ *testing.T, w *harness.World, out *harness.Output) *harness.Sidecar {
			return w.StartWith("guarded", out, []string{"exec", "--", "sh", "-c", script})
		},
		"follow, across a restart of the sidecar": func(_ *testing.T, w *harness.World, out *harness.Output) *harness.Sidecar {
			s := w.Start("guarded")
			w.StartWith("guarded", out, []string{"follow", "--", "sh", "-c", script}, clientSettings(s)...)
			s.WaitForOutput(out, "start")
			s.SignalAndWait(syscall.SIGKILL)
			return restartSidecar(s)
		},
		"kubelet": func(t *testing.T, w *harness.World, out *harness.Output) *harness.Sidecar {
			const token = "token-of-the-manifest"
			s := w.Start("guarded", "FENCERIDER_SERVICE_PROBE_TOKEN="+token)
			s.WaitReady()
			k := &kubelet{admin: s.Admin, token: token, start: func() *exec.Cmd {
				cmd := exec.Command("sh", "-c", script)
				cmd.Stdout = out
				return cmd
			}}
			k.startup, k.liveness = probes(t, "deploy/kubernetes/worker-with-sidecar.yaml")
			ended := make(chan error)
			go func() { ended <- k.run(t.Context()) }()
			t.Cleanup(func() { <-ended })
			return s
		},
	}
}

// TestStaleAttemptRestartsItsWorker plays the worker's part itself. The supervised command only tells of its starts.
func TestStaleAttemptRestartsItsWorker(t *testing.T) {
	t.Parallel()
	for name, supervise := range queueSupervisors() {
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

			publishJobs(w, w.Queue+"-back", "y")
			_, others := startConsumer(a, w.Queue+"-back", 1)
			other := awaitJob(w, others)

			publishJobs(w, w.Queue, "x")
			ch, jobs := startConsumer(a, w.Queue, 1)
			awaitJob(w, jobs)
			_ = ch.Close()
			finishOneJob(b)

			publishJobs(w, w.Queue, "x")
			startConsumer(a, w.Queue, 1)
			waitForJobStatus(a, "the worker will be restarted once its other jobs have finished")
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
	w.StartWith("guarded", out, []string{"follow", "--", "sh", "-c", "echo start; exec sleep 300"}, clientSettings(s)...)
	s.WaitForOutput(out, "start")
	s.SignalAndWait(syscall.SIGKILL)
	restartSidecar(s).WaitForOutput(out, "start\nstart\n")
}

func TestFollowExitsWithoutALeaseOrAPolicy(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	s := w.Start("guarded")
	n, text := harness.ExitCode(w.Command(clientSettings(s), "follow", "--", "true"))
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

				publishJobs(w, w.Queue+"-jobs", "x", "x")
				ch, jobs := startConsumer(a, w.Queue+"-jobs", 1)
				require.NoError(t, expectNextJob(w, jobs, 0).Ack(false))
				old := expectNextJob(w, jobs, 1)
				require.NoError(t, ch.Cancel(old.ConsumerTag, false))
				results := ch
				if way == "another connection" {
					results, err = a.Worker().Conn.Channel()
					require.NoError(t, err)
				}
				closed := results.NotifyClose(make(chan *amqp091.Error, 1))

				w.InvalidateLease(harness.Identity(t, "x"), leaseclient.StateReleased)
				next, jobs := startConsumer(b, w.Queue+"-jobs", 1)
				again := expectNextJob(w, jobs, 1)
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
