package e2e

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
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

// TestLeaseIsAcquiredOnDelivery runs workers behind three sidecars that know nothing of leases.
// They take jobs of a few targets, and every job must count once.
func TestLeaseIsAcquiredOnDelivery(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("delivery.yaml")
	const targets, each = 4, 12
	var all []string
	for range each {
		for n := range targets {
			all = append(all, fmt.Sprint("t", n))
		}
	}
	harness.PublishJobs(w, w.Queue, all...)

	var done atomic.Int64
	g := harness.NewGroup(t)
	finished := make(chan struct{})
	for range 3 {
		s := w.Start("guarded")
		s.WaitReady()
		for _, prefetch := range []int{0, 1} {
			ch, jobs := harness.StartConsumer(s, w.Queue, prefetch)
			g.Go(func() {
				for {
					select {
					case <-g.Ctx.Done():
						return
					case d, ok := <-jobs:
						if !ok {
							t.Error("a channel was closed")
							return
						}
						if r, err := harness.IncrementCounter(s, harness.DecodeJob(t, d), 5*time.Millisecond); assert.NoError(t, err, "%s", d.Body) {
							assert.Equal(t, http.StatusCreated, r.Code, "%s: %+v", d.Body, r)
						}
						assert.NoError(t, d.Ack(false))
						if done.Add(1) == targets*each {
							close(finished)
						}
					case <-finished:
						_ = ch.Close()
						return
					}
				}
			})
		}
	}

	select {
	case <-finished:
	case <-g.Ctx.Done():
	case <-time.After(90 * time.Second):
		t.Fatalf("%d jobs are done", done.Load())
	}
	g.Wait()

	for n := range targets {
		name := fmt.Sprint("t", n)
		if doc := w.Direct(http.MethodGet, "/"+name, "", http.StatusOK).JSON(); doc["n"] != float64(each) {
			t.Errorf("%s was counted %v times", name, doc["n"])
		}
		leasetest.Eventually(t, "the lease of "+name+" is given back", func() bool { return harness.LeaseState(w, name) == "" })
	}
	if n := w.QueueDepth(w.Queue); n != 0 {
		t.Errorf("%d jobs are left", n)
	}

	byTarget := map[string][]harness.Change{}
	for _, c := range w.Changes() {
		byTarget[c.ID] = append(byTarget[c.ID], c)
	}
	for name, cs := range byTarget {
		v := harness.OutOfOrderChanges(cs)
		assert.Empty(t, v, "%s: %s", name, strings.Join(v, "\n"))
	}
}

// TestDeliveryWaitsForAnotherHolder checks both settings of on_conflict: the sidecar holds the
// message until the lease is free, or returns it to the queue. Nobody else works on the target
// meanwhile.
func TestDeliveryWaitsForAnotherHolder(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("delivery.yaml")
	other := w.Start("guarded")
	other.WaitReady()
	a := w.Start("guarded", "FENCERIDER_LEND_WAIT=500ms")
	a.WaitReady()

	for _, queue := range []string{w.Queue, w.Queue + "-back"} {
		busy := other.MustAcquire(`{"target_id":"busy","ttl_ms":300000}`)
		harness.PublishJobs(w, queue, "busy", "free")
		ch, jobs := harness.StartConsumer(a, queue, 1)
		does := func(want string) {
			d := harness.Receive(t, "the job of "+want, jobs)
			if r, err := harness.IncrementCounter(a, harness.DecodeJob(t, d), 0); harness.DecodeJob(t, d).Target != want || err != nil || r.Code != http.StatusCreated {
				t.Errorf("%s, want %s: %v %+v", d.Body, want, err, r)
			}
			require.NoError(t, d.Ack(false))
		}

		does("free")
		if queue != w.Queue {
			leasetest.Eventually(t, "the other job goes back", func() bool {
				return strings.Contains(a.Logs(), "a message because the lease on its key could not be acquired")
			})
		}

		r := other.Control("/v1/leases/release", `{"lease_id":"`+busy+`"}`)
		require.Equal(t, http.StatusOK, r.Code, "%+v", r)
		does("busy")
		leasetest.Eventually(t, "everything is given back", func() bool { return harness.LeaseState(w, "busy") == "" && harness.LeaseState(w, "free") == "" })
		assert.NoError(t, ch.Close())
		if n := w.QueueDepth(queue); n != 0 {
			t.Errorf("%d jobs are left in %s", n, queue)
		}
	}

	a.Stop()
	other.Stop()
}

// TestLeaseLossRequeuesDeliveries revokes the lease of a job. The sidecar closes the channel, the job
// returns to its queue, and late writes of its worker are refused.
func TestLeaseLossRequeuesDeliveries(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("delivery.yaml")
	a := w.Start("guarded")
	a.WaitReady()

	harness.PublishJobs(w, w.Queue, "x", "y")
	ch, jobs := harness.StartConsumer(a, w.Queue, 1)
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
	first := <-jobs

	w.InvalidateLease(harness.Identity(t, "x"), leaseclient.StateRevoked)
	if e := <-closed; assert.NotNil(t, e) {
		assert.Equal(t, amqp091.AccessRefused, e.Code, "%v", e)
		assert.Contains(t, e.Reason, "lease_lost", "%v", e)
	}
	leasetest.Eventually(t, "the jobs are back", func() bool { return w.QueueDepth(w.Queue) == 2 })
	if r, err := harness.IncrementCounter(a, harness.DecodeJob(t, first), 0); assert.NoError(t, err) {
		assert.Equal(t, http.StatusForbidden, r.Code, "%+v", r)
		assert.Equal(t, "lease_lost", r.Header.Get("Fencerider-Code"), "%+v", r)
	}

	// After the death of a sidecar, another one gets its job when the lease has expired.
	b := w.Start("guarded")
	b.WaitReady()
	_, jobs = harness.StartConsumer(b, w.Queue, 1)
	d := <-jobs
	assert.True(t, d.Redelivered, "d.Redelivered is false: %+v", d)
	assert.Equal(t, "x", harness.DecodeJob(t, d).Target, "%+v", d)

	b.Signal(syscall.SIGKILL)
	<-b.Exited
	c := w.Start("guarded")
	c.WaitReady()
	_, jobs = harness.StartConsumer(c, w.Queue, 0)

	for range 2 {
		d := <-jobs
		if r, err := harness.IncrementCounter(c, harness.DecodeJob(t, d), 0); assert.NoError(t, err, "%s", d.Body) {
			assert.Equal(t, http.StatusCreated, r.Code, "%s: %+v", d.Body, r)
		}
		require.NoError(t, d.Ack(false))
	}

	leasetest.Eventually(t, "everything is given back", func() bool { return harness.LeaseState(w, "x") == "" && harness.LeaseState(w, "y") == "" })
	if n := w.DocumentToken("x"); n != 3 {
		t.Errorf("written under token %d", n)
	}
	if c.Stop(); w.QueueDepth(w.Queue) != 0 {
		t.Error("jobs are left")
	}
}
