package e2e

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestWriteOfALeaseUnawareWorker(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// The test must see the lease before its idle time ends, on a busy machine, too.
	a := harness.StartWithPool(w, "FENCERIDER_LEND_IDLE=6s", "FENCERIDER_TTL_DEFAULT=5m")

	a.MustPut("one", `{"target":"x"}`)
	if s := harness.LeaseState(w, "x"); w.DocumentToken("one") != 1 || s != leaseclient.StateActive {
		t.Errorf("written under token %d, and the lease is %q", w.DocumentToken("one"), s)
	}

	a.Worker().MustPublish("message")
	if ms := w.DrainQueue(); assert.Len(t, ms, 1, harness.Bodies(ms)) {
		assert.Equal(t, int64(1), harness.Token(ms[0]), harness.Bodies(ms))
	}

	// Under a rule without acquire, the worker must acquire the lease.
	if r, err := a.Put("own:1", `{"target":"y"}`); assert.NoError(t, err) {
		assert.Equal(t, http.StatusForbidden, r.Code, "%+v", r)
		assert.Equal(t, "lease_lost", r.Header.Get("Fencerider-Code"), "%+v", r)
		assert.Empty(t, harness.LeaseState(w, "y"), "%+v", r)
	}

	// Idle leases are released long before they expire.
	leasetest.Eventually(t, "the leases are given back", func() bool { return harness.LeaseState(w, "x") == "" && harness.LeaseState(w, "message") == "" })
	a.MustPut("two", `{"target":"x"}`)
	if w.DocumentToken("two") != 2 {
		t.Errorf("written under token %d", w.DocumentToken("two"))
	}

	if a.Stop(); harness.LeaseState(w, "x") != "" {
		t.Error("the end of the sidecar did not give it back")
	}
}

func TestLeaseThatSomebodyElseHoldsIsWaitedFor(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// The wait also bounds the acquisition of a free lease, which can take seconds on a busy machine.
	a, b := harness.StartWithPool(w, "FENCERIDER_LEND_WAIT=5s", "FENCERIDER_TTL_DEFAULT=30s"), harness.StartWithPool(w, "FENCERIDER_LEND_WAIT=20s")
	other := w.Start("guarded")
	other.WaitReady()
	id := other.MustAcquire(`{"target_id":"x","ttl_ms":300000}`)

	r, err := a.Put("one", `{"target":"x"}`)
	if assert.NoError(t, err) {
		assert.Equal(t, http.StatusServiceUnavailable, r.Code, "%+v", r)
		assert.Equal(t, "lease_conflict", r.Header.Get("Fencerider-Code"), "%+v", r)
		assert.NotEmpty(t, r.Header.Get("Retry-After"), "%+v", r)
	}
	a.Worker()
	assert.Contains(t, r.Body, `"retryable":true`)

	// The request has three documents, and somebody else holds the lease of one. The other two are
	// written.
	bulk := harness.SendThrough(a, http.MethodPost, "/_bulk_docs", `{"docs":[{"_id":"b1","target":"y"},{"_id":"b2","target":"x"},{"_id":"b3","target":"z"}]}`)
	assert.Equal(t, http.StatusCreated, bulk.Code, "%+v", bulk)
	assert.Equal(t, 2, strings.Count(bulk.Body, `"ok":true`), "%+v", bulk)
	assert.Contains(t, bulk.Body, "lease_conflict", "%+v", bulk)

	done := make(chan harness.Response, 1)
	go func() {
		r, _ := b.Put("one", `{"target":"x"}`)
		done <- r
	}()
	r = other.Control("/v1/leases/release", `{"lease_id":"`+id+`"}`)
	require.Equal(t, http.StatusOK, r.Code, "%+v", r)
	r = <-done
	assert.Equal(t, http.StatusCreated, r.Code, "%+v", r)
	assert.Equal(t, uint64(2), w.DocumentToken("one"), "%+v", r)

	a.Stop()
	b.Stop()
	other.Stop()
}

func TestOperatorInvalidationAppliesToSidecarManagedLeases(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// The late write must arrive within the pause, on a busy machine, too.
	a := harness.StartWithPool(w, "FENCERIDER_LEND_IDLE=1m", "FENCERIDER_LEND_PAUSE=6s", "FENCERIDER_TTL_DEFAULT=30s")
	a.MustPut("one", `{"target":"x"}`)

	for _, to := range []leaseclient.State{leaseclient.StateRevoked, leaseclient.StateReleased} {
		events := a.Events()
		w.InvalidateLease(harness.Identity(t, "x"), to)
		harness.WaitForEvent(t, events, "lease_lost")
		if r, err := a.Put("late", `{"target":"x"}`); assert.NoError(t, err, "%s", to) {
			assert.Equal(t, http.StatusForbidden, r.Code, "%s: %+v", to, r)
			assert.Equal(t, "lease_lost", r.Header.Get("Fencerider-Code"), "%s: %+v", to, r)
		}

		n := 0
		leasetest.Eventually(t, "it is acquired again", func() bool {
			n++
			r, err := a.Put(fmt.Sprintf("%s-%d", to, n), `{"target":"x"}`)
			return err == nil && r.Code == http.StatusCreated
		})
	}

	// A passive sidecar acquires no leases for its workers, either.
	r := a.Control("/passive", "")
	require.Equal(t, http.StatusOK, r.Code, "%+v", r)
	if r, err := a.Put("new", `{"target":"new"}`); assert.NoError(t, err) {
		assert.Equal(t, http.StatusServiceUnavailable, r.Code, "%+v", r)
		assert.Empty(t, harness.LeaseState(w, "new"), "%+v", r)
	}
	a.MustPut("old", `{"target":"x"}`)
	a.Stop()
}

// TestPoolsOfTwoSidecarsTakeTurns runs workers of two sidecars that write the same documents and know
// nothing of leases. The sidecars must take turns.
func TestPoolsOfTwoSidecarsTakeTurns(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	var group sync.WaitGroup
	var mu sync.Mutex
	acknowledged := map[string]bool{}

	for _, name := range []string{"a", "b"} {
		s := harness.StartWithPool(w, "FENCERIDER_LEND_IDLE=100ms", "FENCERIDER_JOB_TIMEOUT=1s", "FENCERIDER_LEND_WAIT=20s")
		defer s.Stop()
		for worker := range 3 {
			group.Go(func() {
				for n := range 25 {
					id := name + strconv.Itoa(worker) + "-" + strconv.Itoa(n)
					r, err := s.Put(id, `{"target":"`+[]string{"x", "y"}[n%2]+`","by":"`+id+`"}`)
					if err == nil && r.Code == http.StatusCreated {
						mu.Lock()
						acknowledged[id] = true
						mu.Unlock()
					} else if err != nil || r.Code != http.StatusServiceUnavailable || r.Header.Get("Fencerider-Code") != "lease_conflict" {
						t.Errorf("%s is neither stored nor refused with lease_conflict: %v %+v", id, err, r)
					}
				}
			})
		}
	}
	group.Wait()

	if len(acknowledged) < 50 {
		t.Errorf("only %d of 150 writes got through", len(acknowledged))
	}

	byTarget := map[string][]harness.Change{}
	for _, c := range w.Changes() {
		delete(acknowledged, c.ID)
		n, err := strconv.Atoi(c.ID[strings.LastIndexByte(c.ID, '-')+1:])
		require.NoError(t, err)
		byTarget[strconv.Itoa(n%2)] = append(byTarget[strconv.Itoa(n%2)], c)
	}
	if len(acknowledged) > 0 {
		t.Errorf("acknowledged and not there: %v", acknowledged)
	}
	if len(byTarget) != 2 {
		t.Errorf("documents of %d targets are there", len(byTarget))
	}

	for of, cs := range byTarget {
		if v := harness.OutOfOrderChanges(cs); len(v) > 0 {
			t.Errorf("target %s: %s", of, strings.Join(v, "\n"))
		}
		if last := cs[len(cs)-1]; last.Token < 2 {
			t.Errorf("target %s never changed hands", of)
		}
	}
}

func TestConsumersStopWithTheirLease(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"keep", "stop"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_ON_LOSS_CONSUMERS="+how, "FENCERIDER_LEASE_TTL=60s")
			k := s.Worker()
			for i := range 3 {
				k.MustPublish(fmt.Sprint("job ", i))
			}

			taker, err := k.Conn.Channel()
			require.NoError(t, err)
			require.NoError(t, taker.Qos(1, 0, false))
			jobs, err := taker.Consume(w.Queue, "", false, false, false, false, nil)
			require.NoError(t, err)
			closed := taker.NotifyClose(make(chan *amqp091.Error, 1))
			first := <-jobs
			require.Equal(t, "job 0", string(first.Body))

			events := s.Events()
			w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
			harness.WaitForEvent(t, events, "lease_lost")

			if how == "keep" {
				// Without a policy an acknowledgement needs no lease, so the next job comes.
				require.NoError(t, first.Ack(false))
				next := <-jobs
				assert.Equal(t, "job 1", string(next.Body))
				return
			}

			e := <-closed
			require.NotNil(t, e)
			require.Equal(t, amqp091.AccessRefused, e.Code, "%v", e)
			require.Contains(t, e.Reason, "lease_lost", "%v", e)
			if d, more := <-jobs; more {
				t.Errorf("%s was given out after the loss", d.Body)
			}

			// The worker's other channel stays open, and all jobs are back in their queue.
			_, err = k.Channel.QueueDeclarePassive(w.Queue, true, false, false, false, nil)
			assert.NoError(t, err)
			leasetest.Eventually(t, "the jobs are back", func() bool {
				q, err := w.Channel.QueueDeclarePassive(w.Queue, true, false, false, false, nil)
				return err == nil && q.Messages == 3 && q.Consumers == 0
			})
			if ms := w.DrainQueue(); assert.Len(t, ms, 3, harness.Bodies(ms)) {
				assert.True(t, ms[0].Redelivered, "ms[0].Redelivered is false: %s", harness.Bodies(ms))
			}
		})
	}
}

// TestPoolLeaseIsReleasedAfterACrash kills a sidecar that has acquired a lease for a write.
// The next sidecar must release that lease. If it took the lease up, it would renew it for ever,
// since no write would release it.
func TestPoolLeaseIsReleasedAfterACrash(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// The leases outlive the restart, so the next sidecar finds both of them active.
	same := []string{"FENCERIDER_STATE_FILE=" + filepath.Join(t.TempDir(), "state"), "FENCERIDER_LEND_IDLE=1m", "FENCERIDER_TTL_DEFAULT=1m"}
	a := harness.StartWithPool(w, same...)

	kept := a.MustAcquire(`{"target_id":"kept","ttl_ms":60000}`)
	a.MustPut("one", `{"target":"x"}`)
	by, _ := w.Get("one")["fence"].(map[string]any)
	pooled, _ := by["lease_id"].(string)
	leasetest.Eventually(t, "it is in the state file", func() bool {
		b, err := os.ReadFile(strings.TrimPrefix(same[0], "FENCERIDER_STATE_FILE="))
		return err == nil && bytes.Contains(b, []byte(`"lent":true`))
	})

	a.Signal(syscall.SIGKILL)
	<-a.Exited
	b := harness.StartWithPool(w, same...)

	leasetest.Eventually(t, "the lease that a worker acquired is taken up", func() bool { return strings.Contains(b.StatusJSON(t), kept) })
	// Other sidecars need not wait until the lease expires.
	leasetest.Eventually(t, "the lease of the pool is released", func() bool { return w.Inspect(pooled).State == leaseclient.StateReleased })
	b.MustPut("two", `{"target":"x"}`)
	if w.DocumentToken("two") != 2 {
		t.Errorf("written under token %d", w.DocumentToken("two"))
	}
	b.Stop()
}
