package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient"
)

// job is the body of a message in these tests.
type job struct {
	Target string `json:"target"`
	N      int    `json:"n"`
}

// jobs publishes a job for each target to a queue, without a sidecar.
func (w *world) jobs(queue string, targets ...string) {
	w.t.Helper()
	if _, err := w.ch.QueueDeclare(queue, true, false, false, false, nil); err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _, _ = w.ch.QueueDelete(queue, false, false, false) })
	for n, target := range targets {
		b, err := json.Marshal(job{target, n})
		if err != nil {
			w.t.Fatal(err)
		}
		err = w.ch.PublishWithContext(w.t.Context(), "", queue, false, false, amqp091.Publishing{Body: b, DeliveryMode: amqp091.Persistent, Headers: amqp091.Table{"target": target}})
		if err != nil {
			w.t.Fatal(err)
		}
	}
}

// waiting returns the number of messages in a queue that no consumer has.
func (w *world) waiting(queue string) int {
	w.t.Helper()
	q, err := w.ch.QueueDeclarePassive(queue, true, false, false, false, nil)
	if err != nil {
		w.t.Fatal(err)
	}
	return q.Messages
}

// taker opens a worker's channel that consumes from a queue. It sets no prefetch if that is 0.
func (s *sidecar) taker(queue string, prefetch int) (*amqp091.Channel, <-chan amqp091.Delivery) {
	s.w.t.Helper()
	ch, err := s.worker().conn.Channel()
	if err != nil {
		s.w.t.Fatal(err)
	}
	if prefetch > 0 {
		if err := ch.Qos(prefetch, 0, false); err != nil {
			s.w.t.Fatal(err)
		}
	}
	jobs, err := ch.Consume(queue, "", false, false, false, false, nil)
	if err != nil {
		s.w.t.Fatal(err)
	}
	return ch, jobs
}

// of decodes the job in a message.
func of(t testing.TB, d amqp091.Delivery) job {
	t.Helper()
	var j job
	if err := json.Unmarshal(d.Body, &j); err != nil {
		t.Fatal(err)
	}
	return j
}

// count does the work of a job: it reads the target's document, thinks, and writes it back with a
// count that is one higher, over whatever revision is stored by then. The count is right only if no
// other worker has the target.
func (s *sidecar) count(j job, think time.Duration) (answer, error) {
	read := func() (n int, rev string) {
		var doc struct {
			N   int    `json:"n"`
			Rev string `json:"_rev"`
		}
		if r, err := s.w.do("http://"+s.couch, http.MethodGet, "/"+j.Target, ""); err == nil && r.code == http.StatusOK {
			_ = json.Unmarshal([]byte(r.body), &doc)
		}
		return doc.N, doc.Rev
	}
	n, _ := read()
	<-time.After(think)
	_, rev := read()
	body := map[string]any{"target": j.Target, "n": n + 1}
	if rev != "" {
		body["_rev"] = rev
	}
	b, err := json.Marshal(body)
	if err != nil {
		return answer{}, err
	}
	return s.put(j.Target, string(b))
}

// TestDeliveriesBringTheirLease runs workers behind three sidecars that know nothing of leases.
// They take jobs of a few targets, and every job must count once.
func TestDeliveriesBringTheirLease(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.withPolicy("delivery.yaml")
	const targets, each = 4, 12
	var all []string
	for range each {
		for n := range targets {
			all = append(all, fmt.Sprint("t", n))
		}
	}
	w.jobs(w.queue, all...)
	var done atomic.Int64
	g := newGroup(t)
	finished := make(chan struct{})
	for range 3 {
		s := w.start("guarded")
		s.ready()
		for _, prefetch := range []int{0, 1} {
			ch, jobs := s.taker(w.queue, prefetch)
			g.Go(func() {
				for {
					select {
					case <-g.ctx.Done():
						return
					case d, ok := <-jobs:
						if !ok {
							t.Error("a channel was closed")
							return
						}
						if r, err := s.count(of(t, d), 5*time.Millisecond); err != nil || r.code != http.StatusCreated {
							t.Errorf("%s: %v %+v", d.Body, err, r)
						}
						if err := d.Ack(false); err != nil {
							t.Error(err)
						}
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
	case <-g.ctx.Done():
	case <-time.After(90 * time.Second):
		t.Fatalf("%d jobs are done", done.Load())
	}
	g.Wait()
	for n := range targets {
		name := fmt.Sprint("t", n)
		if doc := w.direct(http.MethodGet, "/"+name, "", http.StatusOK).json(); doc["n"] != float64(each) {
			t.Errorf("%s was counted %v times", name, doc["n"])
		}
		eventually(t, "the lease of "+name+" is given back", func() bool { return w.stateOf(name) == "" })
	}
	if n := w.waiting(w.queue); n != 0 {
		t.Errorf("%d jobs are left", n)
	}
	byTarget := map[string][]change{}
	for _, c := range w.changes() {
		byTarget[c.id] = append(byTarget[c.id], c)
	}
	for name, cs := range byTarget {
		if v := disorder(cs); len(v) > 0 {
			t.Errorf("%s: %s", name, strings.Join(v, "\n"))
		}
	}
}

// TestDeliveryWaitsForAnotherHolder checks both settings of on_conflict: the sidecar holds the
// message until the lease is free, or returns it to the queue. Nobody else works on the target
// meanwhile.
func TestDeliveryWaitsForAnotherHolder(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.withPolicy("delivery.yaml")
	other := w.start("guarded")
	other.ready()
	a := w.start("guarded", "FENCERIDER_LEND_WAIT=500ms")
	a.ready()
	for _, queue := range []string{w.queue, w.queue + "-back"} {
		busy := other.acquired(`{"target_id":"busy","ttl_ms":300000}`)
		w.jobs(queue, "busy", "free")
		ch, jobs := a.taker(queue, 1)
		does := func(want string) {
			d := next(t, "the job of "+want, jobs)
			if r, err := a.count(of(t, d), 0); of(t, d).Target != want || err != nil || r.code != http.StatusCreated {
				t.Errorf("%s, want %s: %v %+v", d.Body, want, err, r)
			}
			if err := d.Ack(false); err != nil {
				t.Fatal(err)
			}
		}
		does("free")
		if queue != w.queue {
			eventually(t, "the other job goes back", func() bool { return strings.Contains(a.logs(), "a message goes back to its queue") })
		}
		if r := other.control("/v1/leases/release", `{"lease_id":"`+busy+`"}`); r.code != http.StatusOK {
			t.Fatalf("%+v", r)
		}
		does("busy")
		eventually(t, "everything is given back", func() bool { return w.stateOf("busy") == "" && w.stateOf("free") == "" })
		if err := ch.Close(); err != nil {
			t.Error(err)
		}
		if n := w.waiting(queue); n != 0 {
			t.Errorf("%d jobs are left in %s", n, queue)
		}
	}
	a.stop()
	other.stop()
}

// TestLossTakesDeliveriesBack revokes the lease of a job. The sidecar closes the channel, the job
// returns to its queue, and late writes of its worker are refused.
func TestLossTakesDeliveriesBack(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.withPolicy("delivery.yaml")
	a := w.start("guarded")
	a.ready()
	w.jobs(w.queue, "x", "y")
	ch, jobs := a.taker(w.queue, 1)
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
	first := <-jobs
	w.take(target(t, "x"), leaseclient.StateRevoked)
	if e := <-closed; e == nil || e.Code != amqp091.AccessRefused || !strings.Contains(e.Reason, "lease_lost") {
		t.Errorf("%v", e)
	}
	eventually(t, "the jobs are back", func() bool { return w.waiting(w.queue) == 2 })
	if r, err := a.count(of(t, first), 0); err != nil || r.code != http.StatusForbidden || r.header.Get("Fencerider-Code") != "lease_lost" {
		t.Errorf("%v %+v", err, r)
	}
	// After the death of a sidecar, another one gets its job when the lease has expired.
	b := w.start("guarded")
	b.ready()
	_, jobs = b.taker(w.queue, 1)
	if d := <-jobs; !d.Redelivered || of(t, d).Target != "x" {
		t.Errorf("%+v", d)
	}
	b.signal(syscall.SIGKILL)
	<-b.exited
	c := w.start("guarded")
	c.ready()
	_, jobs = c.taker(w.queue, 0)
	for range 2 {
		d := <-jobs
		if r, err := c.count(of(t, d), 0); err != nil || r.code != http.StatusCreated {
			t.Errorf("%s: %v %+v", d.Body, err, r)
		}
		if err := d.Ack(false); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, "everything is given back", func() bool { return w.stateOf("x") == "" && w.stateOf("y") == "" })
	if n := w.stamp("x"); n != 3 {
		t.Errorf("written under token %d", n)
	}
	if c.stop(); w.waiting(w.queue) != 0 {
		t.Error("jobs are left")
	}
}
