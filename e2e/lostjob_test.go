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

// beside returns the settings of a command that talks to a sidecar.
func beside(s *harness.Sidecar) []string {
	return []string{"FENCERIDER_SOCKET_DIR=" + filepath.Join(s.Dir, "s"), "FENCERIDER_ADMIN_LISTEN=" + s.Admin}
}

// showsJob waits until `fencerider status` has a text.
func showsJob(s *harness.Sidecar, text string) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "the status says "+text, func() bool { return statusHas(s, text) })
}

func statusHas(s *harness.Sidecar, text string) bool {
	_, out := harness.ExitCode(s.World.Command(beside(s), "status"))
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

// finishes counts a job and acknowledges it.
func finishes(s *harness.Sidecar, d amqp091.Delivery) {
	s.World.T.Helper()
	r, err := count(s, of(s.World.T, d), 0)
	require.NoError(s.World.T, err, "%s", d.Body)
	require.Equal(s.World.T, http.StatusCreated, r.Code, "%s: %+v", d.Body, r)
	require.NoError(s.World.T, d.Ack(false), "%s: %+v", d.Body, r)
}

// finishesOne does one job on a channel of its own.
func finishesOne(s *harness.Sidecar) {
	s.World.T.Helper()
	ch, jobs := taker(s, s.World.Queue, 1)
	finishes(s, awaitJob(s.World, jobs))
	_ = ch.Close()
}

// hasCounted checks the count in the document of the target x.
func hasCounted(w *harness.World, want float64) {
	w.T.Helper()
	if doc := w.Direct(http.MethodGet, "/x", "", http.StatusOK).JSON(); doc["n"] != want {
		w.T.Errorf("want the count %v: %v", want, doc)
	}
}

func TestLostJobNeverWritesUnderALaterLease(t *testing.T) {
	t.Parallel()
	for name, sig := range map[string]syscall.Signal{"channel closed": 0, "sidecar stopped": syscall.SIGTERM, "sidecar killed": syscall.SIGKILL} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
			w.WithPolicy("delivery.yaml")
			a, b := w.Start("guarded"), w.Start("guarded")
			a.Ready()
			b.Ready()

			publishJobs(w, w.Queue, "x")
			ch, jobs := taker(a, w.Queue, 1)
			old := awaitJob(w, jobs)

			if sig != 0 {
				a.Ended(sig)
				a = startAgain(a)
				a.Ready()
			}
			_ = ch.Close()
			finishesOne(b)

			publishJobs(w, w.Queue, "x")
			_, jobs = taker(a, w.Queue, 1)
			showsJob(a, "a lost job may still run")
			if r, err := count(a, of(t, old), 0); err != nil || r.Header.Get("Fencerider-Code") != "lease_lost" {
				t.Errorf("the late write: %v %+v", err, r)
			}
			hasCounted(w, 1)

			if sig == syscall.SIGTERM {
				n, text := harness.ExitCode(w.Command(beside(a), "begin"))
				require.Zero(t, n, text)
				_, jobs = taker(a, w.Queue, 1)
			} else {
				_, conn := a.Talks()
				fmt.Fprintf(conn, "{\"ack\":%q}\n", old.Headers["x-fencerider-job-lease"])
			}
			finishes(a, awaitJob(w, jobs))
			hasCounted(w, 2)
		})
	}
}

// TestLostJobNeverWritesBehindAReplicaThatGotItsToken has neither a registry nor tokens from the clock, as if the
// registration of the forgotten lease had not arrived.
func TestLostJobNeverWritesBehindAReplicaThatGotItsToken(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World("FENCERIDER_REGISTRY=trust-store", "FENCERIDER_ALLOW_VOLATILE_STORE=true")
	w.WithPolicy("delivery.yaml")
	empty := own.Yesterday()
	a := w.Start("guarded")
	a.Ready()
	publishJobs(w, w.Queue, "x")
	ch, jobs := taker(a, w.Queue, 1)
	old := awaitJob(w, jobs)
	_ = ch.Close()
	w.Released("x")

	own.BackTo(empty)
	b := w.Start("guarded")
	b.Ready()
	ch, jobs = taker(b, w.Queue, 1)
	again := awaitJob(w, jobs)
	leasetest.Eventually(t, "the store accepts writes", func() bool {
		r, err := count(b, of(t, again), 0)
		return err == nil && r.Code == http.StatusCreated
	})
	if err := again.Ack(false); err != nil || w.Stamp("x") != 1 {
		t.Fatalf("the other replica has written with token %d: %v", w.Stamp("x"), err)
	}
	w.Released("x")
	_ = ch.Close()

	publishJobs(w, w.Queue, "x")
	taker(a, w.Queue, 1)
	leasetest.Eventually(t, "the next job is handed out or barred", func() bool {
		status := a.Shows(t)
		return strings.Contains(status, "a lost job may still run") || strings.Contains(status, `"state":"in_hand"`)
	})
	if r, err := count(a, of(t, old), 0); err != nil || r.Header.Get("Fencerider-Code") != "lease_lost" {
		t.Errorf("the late write: %v %+v", err, r)
	}
	hasCounted(w, 1)
}

// TestSingleReplicaRepeatsALostJobAndNoLaterOne has a worker that nobody restarts, and whose first run may go on.
func TestSingleReplicaRepeatsALostJobAndNoLaterOne(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	w.WithPolicy("delivery.yaml")
	broker, url := harness.Link(t, w.AMQP)
	s := w.Start("guarded", "FENCERIDER_AMQP_URL="+url)
	s.Ready()

	publishJobs(w, w.Queue, "x", "x", "x")
	_, jobs := taker(s, w.Queue, 1)
	old := awaitJob(w, jobs)

	broker.Cut()
	_, jobs = taker(s, w.Queue, 1)
	finishes(s, awaitJob(w, jobs))

	showsJob(s, "a lost job may still run")
	if r, err := count(s, of(t, old), 0); err != nil || r.Header.Get("Fencerider-Code") != "lease_lost" {
		t.Errorf("the late write: %v %+v", err, r)
	}
	if !strings.Contains(s.Logs(), "nobody restarts this worker") {
		t.Error("the log does not say why jobs wait")
	}

	_, conn := s.Talks()
	fmt.Fprintf(conn, "{\"ack\":%q}\n", old.Headers["x-fencerider-job-lease"])
	for range 2 {
		finishes(s, awaitJob(w, jobs))
	}
	hasCounted(w, 3)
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
			w.StartWith("guarded", out, []string{"follow", "--", "sh", "-c", script}, beside(s)...)
			s.Says(out, "start")
			s.Ended(syscall.SIGKILL)
			return startAgain(s)
		},
		"kubelet": func(t *testing.T, w *harness.World, out *harness.Output) *harness.Sidecar {
			const token = "token-of-the-manifest"
			s := w.Start("guarded", "FENCERIDER_SERVICE_PROBE_TOKEN="+token)
			s.Ready()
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

// TestLostJobRestartsItsWorker plays the worker's part itself. The supervised command only tells of its starts.
func TestLostJobRestartsItsWorker(t *testing.T) {
	t.Parallel()
	for name, supervise := range queueSupervisors() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, out := harness.NewRecommendedWorld(t, harness.WorkerLogin), &harness.Output{}
			w.WithPolicy("delivery.yaml")
			// No lease is meant to expire here, and the other job keeps its own for most of the test.
			w.Settings = append(w.Settings, "FENCERIDER_TTL_DEFAULT=30s")
			a, b := supervise(t, w, out), w.Start("guarded")
			a.Ready()
			b.Ready()
			a.Says(out, "start")

			publishJobs(w, w.Queue+"-back", "y")
			_, others := taker(a, w.Queue+"-back", 1)
			other := awaitJob(w, others)

			publishJobs(w, w.Queue, "x")
			ch, jobs := taker(a, w.Queue, 1)
			awaitJob(w, jobs)
			_ = ch.Close()
			finishesOne(b)

			publishJobs(w, w.Queue, "x")
			taker(a, w.Queue, 1)
			showsJob(a, "the worker is restarted when its other jobs have ended")
			if out.String() != "start\n" {
				t.Fatal("the worker was restarted under a job")
			}

			finishes(a, other)
			a.Says(out, "start\nstart\n")
			finishesOne(a)
			hasCounted(w, 2)
			if n := w.Waiting(w.Queue + "-back"); n != 0 {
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
	w.StartWith("guarded", out, []string{"follow", "--", "sh", "-c", "echo start; exec sleep 300"}, beside(s)...)
	s.Says(out, "start")
	s.Ended(syscall.SIGKILL)
	startAgain(s).Says(out, "start\nstart\n")
}

func TestFollowEndsWithoutALeaseOrAPolicy(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	s := w.Start("guarded")
	n, text := harness.ExitCode(w.Command(beside(s), "follow", "--", "true"))
	assert.Equal(t, 2, n, text)
	assert.Contains(t, text, "no lease of its own")
}

// The acknowledgement of a lost job ends it, and with it the refusal of its writes. The messages that the worker has sent
// before must be decided first.
func TestAcknowledgementOfALostJobStaysBehindItsMessages(t *testing.T) {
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
				a.Ready()
				b.Ready()
				result := func(ch *amqp091.Channel, body string) {
					m := amqp091.Publishing{Headers: amqp091.Table{"target": "x"}, Body: []byte(body)}
					require.NoError(t, ch.Publish("", w.Queue, false, false, m))
				}

				publishJobs(w, w.Queue+"-jobs", "x", "x")
				ch, jobs := taker(a, w.Queue+"-jobs", 1)
				require.NoError(t, nextJobIs(w, jobs, 0).Ack(false))
				old := nextJobIs(w, jobs, 1)
				require.NoError(t, ch.Cancel(old.ConsumerTag, false))
				results := ch
				if way == "another connection" {
					results, err = a.Worker().Conn.Channel()
					require.NoError(t, err)
				}
				closed := results.NotifyClose(make(chan *amqp091.Error, 1))

				w.Take(harness.Target(t, "x"), leaseclient.StateReleased)
				next, jobs := taker(b, w.Queue+"-jobs", 1)
				again := nextJobIs(w, jobs, 1)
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
					for _, m := range w.Received() {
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
