package operations

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// TestPoolReplacesALeaseWithoutARefusal writes for longer than FENCERIDER_JOB_TIMEOUT. The sidecar
// replaces the lease meanwhile, and must refuse no write because of that.
func TestPoolReplacesALeaseWithoutARefusal(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// A write has a quarter of this time to end under the old lease.
	s := harness.StartWithPool(w, "FENCERIDER_JOB_TIMEOUT=16s", "FENCERIDER_LEND_IDLE=1m", "FENCERIDER_TTL_DEFAULT=30s")
	group := harness.NewGroup(t)
	writing, stop := context.WithCancel(group.Ctx)
	defer stop()
	seed := leasetest.Seed(t)
	for i := range 6 {
		k, random := s.Worker(), rand.New(rand.NewPCG(seed, uint64(i)))
		group.Go(func() {
			for n := 0; retry.Sleep(writing, time.Duration(random.IntN(200))*time.Millisecond); n++ {
				if r, err := s.Put(fmt.Sprintf("%d-%d", i, n), `{"target":"x"}`); err != nil || r.Code != http.StatusCreated {
					t.Errorf("document %d: %v %+v", n, err, r)
				}
				if k.PublishFails(fmt.Sprint("m", n)) {
					t.Errorf("message %d was refused", n)
				}
			}
		})
	}
	leasetest.Eventually(t, "the lease has changed twice", func() bool {
		return slices.ContainsFunc(w.DrainQueue(), func(d amqp091.Delivery) bool { return harness.Token(d) > 2 })
	})
	leasetest.Eventually(t, "so has that of the documents", func() bool { return w.LastToken(harness.Identity(t, "x")) > 2 })
	stop()
	group.Wait()
	s.Stop()
}

// TestTransactionKeepsItsPoolLease leaves an AMQP transaction open for longer than an idle lease is
// kept. The sidecar must keep the lease until the commit.
func TestTransactionKeepsItsPoolLease(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := harness.StartWithPool(w, "FENCERIDER_LEND_IDLE=100ms", "FENCERIDER_TTL_DEFAULT=5m")
	ch, err := s.Worker().Conn.Channel()
	require.NoError(t, err)
	require.NoError(t, ch.Tx())
	send := func(body string) {
		t.Helper()
		require.NoError(t, ch.PublishWithContext(t.Context(), "", w.Queue, false, false, amqp091.Publishing{Body: []byte(body)}))
	}
	for i, end := range []func() error{ch.TxCommit, ch.TxRollback, ch.TxCommit} {
		send("one")
		leasetest.Eventually(t, "the transaction has its lease", func() bool { return harness.LeaseState(w, "message") == leaseclient.StateActive })
		// A lease without a transaction is released meanwhile, although it was used later.
		s.MustPut(fmt.Sprint("aside-", i), `{"target":"x"}`)
		leasetest.Eventually(t, "the other lease is given back", func() bool { return harness.LeaseState(w, "x") == "" })
		if got := harness.LeaseState(w, "message"); got != leaseclient.StateActive {
			t.Errorf("in the transaction its lease is %q", got)
		}
		send("two")
		require.NoError(t, end())
		leasetest.Eventually(t, "the lease is given back", func() bool { return harness.LeaseState(w, "message") == "" })
	}
	ms := w.DrainQueue()
	assert.Len(t, ms, 4, harness.Bodies(ms))
	// When a worker closes its channel in the middle of a transaction, the lease is released, too.
	send("three")
	_ = ch.Close()
	leasetest.Eventually(t, "the lease is given back", func() bool { return harness.LeaseState(w, "message") == "" })
	s.Stop()
}

// TestPoolLeaseThatEndsUnderAWrite revokes a lease while a write under it waits. The worker is asked
// to try again. Only the second try is refused with lease_lost.
func TestPoolLeaseThatEndsUnderAWrite(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := harness.StartWithPool(w, "FENCERIDER_LEND_IDLE=1m")
	s.MustPut("one", `{"target":"x"}`)
	events := s.Events()
	s.ArmFailpoint("couch.before-begin")
	done := make(chan harness.Response, 1)
	go func() {
		r, _ := s.Put("two", `{"target":"x"}`)
		done <- r
	}()
	s.WaitForFailpoint("couch.before-begin")
	w.InvalidateLease(harness.Identity(t, "x"), leaseclient.StateRevoked)
	harness.WaitForEvent(t, events, "lease_lost")
	s.ReleaseFailpoint("couch.before-begin")
	r := <-done
	assert.Equal(t, http.StatusServiceUnavailable, r.Code, "%+v", r)
	assert.Equal(t, "lease_conflict", r.Header.Get("Fencerider-Code"), "%+v", r)
	if r, err := s.Put("two", `{"target":"x"}`); assert.NoError(t, err) {
		assert.Equal(t, "lease_lost", r.Header.Get("Fencerider-Code"), "%+v", r)
	}
	s.Stop()
}

// TestLostResponseToAPoolAcquisition loses the answer to an acquisition. The sidecar does not
// know whether it has the lease, but it has certainly not written the document. The error must say
// that.
func TestLostResponseToAPoolAcquisition(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	l, via := harness.Link(t, w.Valkey)
	// Nobody renews the lease of the lost answer, so its TTL must last until the write is repeated.
	s := harness.StartWithPool(w, "FENCERIDER_VALKEY_URL="+via, "FENCERIDER_TTL_DEFAULT=5m", "FENCERIDER_LEND_IDLE=100ms")
	// After this write the lease store knows the script and the target, so the next lease takes one
	// request.
	s.MustPut("zero", `{"target":"x"}`)
	leasetest.Eventually(t, "it is given back", func() bool { return harness.LeaseState(w, "x") == "" })
	// From here on only acquisitions contain this text.
	l.DropRepliesTo("execution_")
	r, err := s.Put("one", `{"target":"x"}`)
	if assert.NoError(t, err) {
		assert.Equal(t, http.StatusServiceUnavailable, r.Code, "%+v", r)
		assert.Equal(t, "lease_backend_unavailable", r.Header.Get("Fencerider-Code"), "%+v", r)
	}
	if n := w.LastToken(harness.Identity(t, "x")); n != 2 {
		t.Errorf("token %d: the lease was not granted, so this shows nothing", n)
	}
	l.DropRepliesTo("nothing that anybody says")
	l.DropReplies(false)
	leasetest.Eventually(t, "the write goes through, under the lease of the lost answer", func() bool {
		r, err := s.Put("one", `{"target":"x"}`)
		return err == nil && r.Code == http.StatusCreated
	})
	if w.DocumentToken("one") != 2 {
		t.Errorf("written under token %d", w.DocumentToken("one"))
	}
	s.Stop()
}

// TestInvalidatedLeaseIsNotReacquiredImmediately takes a lease away from a sidecar that acquires
// it by itself. Others must have time to get the lease first.
func TestInvalidatedLeaseIsNotReacquiredImmediately(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	a := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_ON_LOSS=reacquire", "FENCERIDER_LEND_PAUSE=10s")
	events := a.Events()
	w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	harness.WaitForEvent(t, events, "lease_lost")
	b := w.StartWithLease("guarded", "target")
	if n := w.LastToken(harness.Identity(t, "target")); n != 2 {
		t.Errorf("token %d: it was acquired anew at once", n)
	}
	b.Stop()
	a.WaitReady()
	a.Stop()
}

// TestSidecarsThatNeedTheSameLeasesInAnotherOrder has two sidecars that need the same two leases,
// in opposite order. A sidecar must not keep one lease while it waits for the other, or both would
// wait until their time is over.
func TestSidecarsThatNeedTheSameLeasesInAnotherOrder(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"messages", "documents"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			w.WithPolicy("pool-many.yaml")
			g := harness.NewGroup(t)
			ready := make(chan struct{})
			for i, order := range [][]string{{"x", "y"}, {"y", "x"}} {
				s := harness.StartWithPool(w, "FENCERIDER_LEND_IDLE=1s", "FENCERIDER_LEND_WAIT=10s")
				defer s.Stop()
				k := s.Worker()
				g.Go(func() {
					<-ready
					for n := range 2 {
						// Each sidecar already holds the first lease that it needs.
						s.MustPut(fmt.Sprint("first-", i, n), `{"target":"`+order[0]+`"}`)
						if how == "documents" {
							r := harness.SendThrough(s, http.MethodPost, "/_bulk_docs", fmt.Sprintf(`{"docs":[{"_id":"%d-%d-0","target":%q},{"_id":"%d-%d-1","target":%q}]}`, i, n, order[0], i, n, order[1]))
							if strings.Count(r.Body, `"ok":true`) != 2 {
								t.Errorf("round %d: %+v", n, r)
							}
							continue
						}
						var all []*amqp091.DeferredConfirmation
						for _, of := range append(order, order...) {
							d, err := k.Channel.PublishWithDeferredConfirmWithContext(t.Context(), "", w.Queue, false, false, amqp091.Publishing{Body: []byte(of), Headers: amqp091.Table{"x-target": of}})
							if err != nil {
								t.Error(err)
								return
							}
							all = append(all, d)
						}
						for m, d := range all {
							if ok, err := d.WaitContext(g.Ctx); err != nil || !ok {
								t.Errorf("round %d: the message for %s was refused", n, order[m%2])
							}
						}
					}
				})
			}
			close(ready)
			g.Wait()
		})
	}
}

// TestLastWritesOfALeaseUnawareWorker ends a worker that writes once more after its SIGTERM.
// The sidecar must still acquire the lease for that write.
func TestLastWritesOfALeaseUnawareWorker(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("pool.yaml")
	s, out := w.StartExec("own", `trap 'curl -s -w " write %{http_code}\n" -X PUT -H "Authorization: $AUTH" -H "Content-Type: application/json" -d "{\"target\":\"x\"}" "${COUCHDB_URL}`+w.DB+`/last"; exit 0' TERM
		echo works; while :; do sleep 0.05; done`, nil, "AUTH="+w.BasicAuthHeader())
	s.WaitForOutput(out, "works")
	r := s.Control("/quitquitquit", "")
	require.Equal(t, http.StatusAccepted, r.Code, "%+v", r)
	if n := s.WaitExitCode(); n != 0 || !strings.Contains(out.String(), "write 201") {
		t.Errorf("status %d\n%s", n, out)
	}
	if w.DocumentToken("last") != 1 || harness.LeaseState(w, "x") != "" {
		t.Errorf("token %d, and the lease is %q", w.DocumentToken("last"), harness.LeaseState(w, "x"))
	}
}

// TestShutdownDoesNotWaitForAnotherHolder ends a sidecar while a write waits for another holder's lease.
// The write is refused at once.
func TestShutdownDoesNotWaitForAnotherHolder(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := harness.StartWithPool(w, "FENCERIDER_LEND_WAIT=20s", "FENCERIDER_WRITE_TIMEOUT=30s")
	other := w.StartWithLease("guarded", "x")
	done := make(chan harness.Response, 1)
	go func() {
		r, _ := s.Put("one", `{"target":"x"}`)
		done <- r
	}()
	leasetest.Eventually(t, "the write is there", func() bool {
		res, err := http.Get("http://" + s.Admin + "/metrics")
		if err != nil {
			return false
		}
		defer res.Body.Close()
		b, err := io.ReadAll(res.Body)
		return err == nil && strings.Contains(string(b), `fencerider_connections{listener="couch"} 1`)
	})
	start := time.Now()
	s.Stop()
	if took := time.Since(start); took > 10*time.Second {
		t.Errorf("the end took %v", took)
	}
	r := <-done
	assert.Equal(t, http.StatusServiceUnavailable, r.Code, "%+v", r)
	assert.Equal(t, "lease_backend_unavailable", r.Header.Get("Fencerider-Code"), "%+v", r)
	other.Stop()
}

// TestPoolAcquiresManyLeasesAtOnce needs many leases at once. The limits of the lease API must not
// apply to leases for writes.
func TestPoolAcquiresManyLeasesAtOnce(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("pool-many.yaml")
	// The lease store has more time to answer than a busy machine needs for all of them.
	const patient = "FENCERIDER_ARRIVAL_BOUND=20s"
	s := harness.StartWithPool(w, "FENCERIDER_API_CONCURRENCY=4", patient)
	other := w.StartWithLease("guarded", "held", patient)
	var group sync.WaitGroup
	for i := range 40 {
		group.Go(func() {
			if r, err := s.Put(fmt.Sprint("d", i), fmt.Sprintf(`{"target":"t%d"}`, i)); assert.NoError(t, err) {
				assert.Equal(t, http.StatusCreated, r.Code, "%+v", r)
			}
		})
	}
	group.Wait()
	// Writes that wait for a held lease must not delay the others.
	for i := range 10 {
		group.Go(func() { _, _ = s.Put(fmt.Sprint("waits", i), `{"target":"held"}`) })
	}
	for i := range 20 {
		if r, err := s.Put(fmt.Sprint("e", i), fmt.Sprintf(`{"target":"u%d"}`, i)); assert.NoError(t, err) {
			assert.Equal(t, http.StatusCreated, r.Code, "%+v", r)
		}
	}
	other.Stop()
	group.Wait()
	s.Stop()
}

// TestJobsContinueWhenTheirLeaseChanges delivers jobs of one target for longer than
// FENCERIDER_JOB_TIMEOUT. The sidecar must replace the lease between two jobs, not during one.
func TestJobsContinueWhenTheirLeaseChanges(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("delivery.yaml")
	harness.PublishJobs(w, w.Queue, strings.Split(strings.Repeat("x,", 29)+"x", ",")...)
	// Each job must end within this time, on a busy machine, too. All jobs together take at least 9 s.
	s := w.Start("guarded", "FENCERIDER_JOB_TIMEOUT=8s", "FENCERIDER_LEND_IDLE=1m", "FENCERIDER_TTL_DEFAULT=30s")
	s.WaitReady()
	ch, jobs := harness.StartConsumer(s, w.Queue, 2)
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
	for n := range 30 {
		select {
		case d := <-jobs:
			if r, err := harness.IncrementCounter(s, harness.DecodeJob(t, d), 300*time.Millisecond); err != nil || r.Code != http.StatusCreated || d.Redelivered {
				t.Errorf("job %d, redelivered %v: %v %+v", n, d.Redelivered, err, r)
			}
			require.NoError(t, d.Ack(false))
		case e := <-closed:
			t.Fatalf("job %d: %v", n, e)
		}
	}
	if n := w.LastToken(harness.Identity(t, "x")); n < 2 {
		t.Errorf("token %d: the lease did not change", n)
	}
	s.Stop()
}

// TestSidecarThatMissesARevocationNotice revokes the lease of a sidecar that is cut off from the
// lease store, so that it misses the notice.
func TestSidecarThatMissesARevocationNotice(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("pool.yaml")
	l, via := harness.Link(t, w.Valkey)
	s := w.StartWithLease("guarded", "env", "FENCERIDER_VALKEY_URL="+via, "FENCERIDER_TTL_DEFAULT=20s", "FENCERIDER_LEND_IDLE=1m", "FENCERIDER_LEASE_ON_LOSS=reacquire")
	s.MustPut("one", `{"target":"x"}`)
	events := s.Events()
	l.SetDown(true)
	for _, name := range []string{"x", "env"} {
		w.InvalidateLease(harness.Identity(t, name), leaseclient.StateRevoked)
	}
	l.SetDown(false)
	for range 2 {
		if e := harness.WaitForEvent(t, events, "lease_lost"); e["reason"] != "renewal_rejected" {
			t.Errorf("the word came through, so this shows nothing: %v", e)
		}
	}
	leasetest.Eventually(t, "the word counts", func() bool {
		r, err := s.Put("two", `{"target":"x"}`)
		if err == nil && r.Code == http.StatusCreated {
			t.Fatal("the lease was acquired again at once")
		}
		return err == nil && r.Code == http.StatusForbidden && r.Header.Get("Fencerider-Code") == "lease_lost"
	})
	b := w.StartWithLease("guarded", "env")
	if n := w.LastToken(harness.Identity(t, "env")); n != 2 {
		t.Errorf("token %d", n)
	}
	b.Stop()
	s.Stop()
}
