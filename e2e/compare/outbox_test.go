package compare

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// Each outboxEvery-th seed has an outbox, too.
const outboxEvery = 4

// outbox describes a worker that publishes an event without a confirm, and then marks it as published in CouchDB. A run that
// finds the mark sends nothing. Valkey fails directly before the first publish.
type outbox struct {
	// outage is longer than a write waits. The lease outlasts a short one.
	outage time.Duration
	// refuses is set if Valkey refuses connections, and not if it stands still.
	refuses bool
	// closes is set if the worker closes its channel between the event and the mark.
	closes bool
}

func generateOutbox(seed uint64) outbox {
	r := rand.New(rand.NewPCG(seed, 3))
	outages := []time.Duration{33 * time.Second, 18 * time.Second, 24 * time.Second}
	return outbox{outage: outages[seed/outboxEvery%uint64(len(outages))], refuses: oneOf(r, false, true), closes: oneOf(r, false, true)}
}

func TestEachMarkedEventArrivesBehindASidecar(t *testing.T) {
	t.Parallel()
	leasetest.Service(t, "FENCERIDER_TEST_VALKEY_SERVER")
	harness.Binary(t, *build)
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		if seed%outboxEvery != 0 {
			continue
		}
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			o := generateOutbox(seed)
			t.Logf("make compare SEED=%d SEEDS=1: %+v", seed, o)
			t.Run("directly", o.runDirect)
			t.Run("through a sidecar", o.runFenced)
		})
	}
}

func (o outbox) runDirect(t *testing.T) {
	w := harness.NewWorld(t)
	w.WithJobs()
	mark := func() bool {
		return w.Direct(http.MethodPut, "/x", `{"target":"x"}`, http.StatusCreated).Code == http.StatusCreated
	}
	o.run(w, w.AMQP.String(), mark, func() {})
}

func (o outbox) runFenced(t *testing.T) {
	w := harness.NewWorld(t)
	w.WithJobs("lost_job: ends_with_channel")
	w.Build = *build
	store, address := harness.Link(t, w.Valkey)
	s := w.Start(*build, append([]string{"FENCERIDER_VALKEY_URL=" + address, "FENCERIDER_LEND_PAUSE=1s"}, defaultTimes...)...)
	s.WaitReady()
	mark := func() bool {
		for {
			// The worker repeats a write that may pass later.
			if a, err := s.Put("x", `{"target":"x"}`); err == nil && a.Code != http.StatusServiceUnavailable || t.Context().Err() != nil {
				return a.Code == http.StatusCreated
			}
		}
	}
	fail := func() {
		end := func() { store.SetDown(false) }
		if o.refuses {
			store.SetDown(true)
		} else {
			end = sync.OnceFunc(store.HoldRequests())
		}
		timer := time.AfterFunc(o.outage, end)
		t.Cleanup(func() { timer.Stop(); end() })
	}
	o.run(w, harness.WithHost(w.AMQP, s.AMQP), mark, fail)
}

// run runs one job until its mark is stored, and requires its event.
func (o outbox) run(w *harness.World, url string, mark func() bool, fail func()) {
	open := func() *amqp091.Channel {
		conn, err := amqp091.Dial(url)
		require.NoError(w.T, err)
		w.T.Cleanup(func() { _ = conn.CloseDeadline(time.Now().Add(time.Second)) })
		ch, err := conn.Channel()
		require.NoError(w.T, err)
		return ch
	}
	w.QueueJobs("x")
	jobs, err := open().Consume(w.Queue+"-jobs", "", false, false, false, false, nil)
	require.NoError(w.T, err)

	for marked, failOnce := false, sync.OnceFunc(fail); !marked; {
		var job amqp091.Delivery
		select {
		case job = <-jobs:
		case <-time.After(o.outage + patience):
		}
		require.NotNil(w.T, job.Acknowledger, "the job comes")
		if a, err := w.Do(w.CouchURLWithoutAuth(), http.MethodGet, "/x", ""); err == nil && a.Code == http.StatusOK {
			break
		}
		events := open()
		failOnce()
		require.NoError(w.T, events.Publish("", w.Queue, false, false, amqp091.Publishing{Headers: amqp091.Table{"target": "x"}}))
		if o.closes {
			_ = events.Close() // the mark must fail, too
		}
		if marked = mark(); !marked {
			require.NoError(w.T, job.Nack(false, true))
		}
	}

	leasetest.Eventually(w.T, "the marked event arrives", func() bool { return w.QueueDepth(w.Queue) > 0 })
}
