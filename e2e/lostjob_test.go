package e2e

import (
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
)

// beside returns the settings of a command that talks to a sidecar.
func (s *sidecar) beside() []string {
	return []string{"FENCERIDER_SOCKET_DIR=" + filepath.Join(s.dir, "s"), "FENCERIDER_ADMIN_LISTEN=" + s.admin}
}

// showsJob waits until `fencerider status` has a text.
func (s *sidecar) showsJob(text string) {
	s.w.t.Helper()
	eventually(s.w.t, "the status says "+text, func() bool {
		_, out := code(s.w.command(s.beside(), "status"))
		return strings.Contains(out, text)
	})
}

// awaitJob returns the next delivery.
func (w *world) awaitJob(jobs <-chan amqp091.Delivery) amqp091.Delivery {
	w.t.Helper()
	select {
	case d, ok := <-jobs:
		if ok {
			return d
		}
	case <-time.After(30 * time.Second):
	}
	w.t.Fatal("no job has come")
	return amqp091.Delivery{}
}

// finishes counts a job and acknowledges it.
func (s *sidecar) finishes(d amqp091.Delivery) {
	s.w.t.Helper()
	if r, err := s.count(of(s.w.t, d), 0); err != nil || r.code != http.StatusCreated || d.Ack(false) != nil {
		s.w.t.Fatalf("%s: %v %+v", d.Body, err, r)
	}
}

// finishesOne does one job on a channel of its own.
func (s *sidecar) finishesOne() {
	s.w.t.Helper()
	ch, jobs := s.taker(s.w.queue, 1)
	s.finishes(s.w.awaitJob(jobs))
	_ = ch.Close()
}

// hasCounted checks the count in the document of the target x.
func (w *world) hasCounted(want float64) {
	w.t.Helper()
	if doc := w.direct(http.MethodGet, "/x", "", http.StatusOK).json(); doc["n"] != want {
		w.t.Errorf("want the count %v: %v", want, doc)
	}
}

func TestLostJobNeverWritesUnderALaterLease(t *testing.T) {
	t.Parallel()
	for name, sig := range map[string]syscall.Signal{"channel closed": 0, "sidecar stopped": syscall.SIGTERM, "sidecar killed": syscall.SIGKILL} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			w.withPolicy("delivery.yaml")
			a, b := w.start("guarded"), w.start("guarded")
			a.ready()
			b.ready()
			w.jobs(w.queue, "x")
			ch, jobs := a.taker(w.queue, 1)
			old := w.awaitJob(jobs)
			if sig != 0 {
				a.ended(sig)
				a = a.again()
				a.ready()
			}
			_ = ch.Close()
			b.finishesOne()

			w.jobs(w.queue, "x")
			_, jobs = a.taker(w.queue, 1)
			a.showsJob("a lost job may still run")
			if r, err := a.count(of(t, old), 0); err != nil || r.header.Get("Fencerider-Code") != "lease_lost" {
				t.Errorf("the late write: %v %+v", err, r)
			}
			w.hasCounted(1)

			if sig == syscall.SIGTERM {
				if n, text := code(w.command(a.beside(), "begin")); n != 0 {
					t.Fatalf("%d %s", n, text)
				}
				_, jobs = a.taker(w.queue, 1)
			} else {
				_, conn := a.talks()
				fmt.Fprintf(conn, "{\"ack\":%q}\n", old.Headers["x-fencerider-job-lease"])
			}
			a.finishes(w.awaitJob(jobs))
			w.hasCounted(2)
		})
	}
}

func TestLostJobDoesNotStallASingleReplica(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.withPolicy("delivery.yaml")
	broker, url := link(t, w.amqp)
	s := w.start("guarded", "FENCERIDER_AMQP_URL="+url)
	s.ready()
	w.jobs(w.queue, "x", "x", "x")
	_, jobs := s.taker(w.queue, 1)
	w.awaitJob(jobs)
	broker.Cut()
	_, jobs = s.taker(w.queue, 1)
	for range 3 {
		s.finishes(w.awaitJob(jobs))
	}
	w.hasCounted(3)
}

// TestLostJobRestartsItsWorker plays the worker's part itself. The supervised command only tells of its starts.
func TestLostJobRestartsItsWorker(t *testing.T) {
	t.Parallel()
	const script = "echo start; exec sleep 300"
	for name, supervise := range map[string]func(t *testing.T, w *world, out *output) *sidecar{
		"exec": func(_ *testing.T, w *world, out *output) *sidecar {
			return w.startWith("guarded", out, []string{"exec", "--", "sh", "-c", script})
		},
		"follow, across a restart of the sidecar": func(_ *testing.T, w *world, out *output) *sidecar {
			s := w.start("guarded")
			w.startWith("guarded", out, []string{"follow", "--", "sh", "-c", script}, s.beside()...)
			s.says(out, "start")
			s.ended(syscall.SIGKILL)
			return s.again()
		},
		"kubelet": func(t *testing.T, w *world, out *output) *sidecar {
			s := w.start("guarded")
			s.ready()
			k := &kubelet{admin: s.admin, start: func() *exec.Cmd {
				cmd := exec.Command("sh", "-c", script)
				cmd.Stdout = out
				return cmd
			}}
			k.startup, k.liveness = probes(t, "../deploy/kubernetes/worker-with-sidecar.yaml")
			ended := make(chan error)
			go func() { ended <- k.run(t.Context()) }()
			t.Cleanup(func() { <-ended })
			return s
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, out := newWorld(t), &output{}
			w.withPolicy("delivery.yaml")
			a, b := supervise(t, w, out), w.start("guarded")
			a.ready()
			b.ready()
			a.says(out, "start")
			w.jobs(w.queue+"-back", "y")
			_, others := a.taker(w.queue+"-back", 1)
			other := w.awaitJob(others)
			w.jobs(w.queue, "x")
			ch, jobs := a.taker(w.queue, 1)
			w.awaitJob(jobs)
			_ = ch.Close()
			b.finishesOne()

			w.jobs(w.queue, "x")
			a.taker(w.queue, 1)
			a.showsJob("the worker is restarted when its other jobs have ended")
			if out.String() != "start\n" {
				t.Fatal("the worker was restarted under a job")
			}
			a.finishes(other)
			a.says(out, "start\nstart\n")
			a.finishesOne()
			w.hasCounted(2)
			if n := w.waiting(w.queue + "-back"); n != 0 {
				t.Errorf("the other job has come back %d times", n)
			}
		})
	}
}

func TestFollowRestartsAQueueWorkerWhoseJobsAreUnknown(t *testing.T) {
	t.Parallel()
	w, out := newWorld(t), &output{}
	w.withPolicy("delivery.yaml")
	s := w.start("guarded", "FENCERIDER_STATE_FILE=off")
	w.startWith("guarded", out, []string{"follow", "--", "sh", "-c", "echo start; exec sleep 300"}, s.beside()...)
	s.says(out, "start")
	s.ended(syscall.SIGKILL)
	s.again().says(out, "start\nstart\n")
}

func TestFollowEndsWithoutALeaseOrAPolicy(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	s := w.start("guarded")
	if n, text := code(w.command(s.beside(), "follow", "--", "true")); n != 2 || !strings.Contains(text, "no lease of its own") {
		t.Errorf("%d %s", n, text)
	}
}
