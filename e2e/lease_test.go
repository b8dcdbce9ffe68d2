package e2e

import (
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestFiftyConcurrentAcquiresHaveOneWinner(t *testing.T) {
	t.Parallel()
	const workers, rounds = 50, 200
	w := harness.NewWorld(t)
	id := harness.Identity(t, "raced")
	var last uint64

	for round := range rounds {
		var mu sync.Mutex
		var won []*leaseclient.Acquired
		var wg sync.WaitGroup
		gate := make(chan struct{})
		for i := range workers {
			wg.Go(func() {
				<-gate
				name := fmt.Sprint("worker_", i)
				a, err := w.Store.Acquire(t.Context(), leaseclient.AcquireRequest{
					Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(20 * time.Second)}, Identity: id,
					Owner:       leaseclient.Owner{PrincipalID: name, ClientID: name, CredentialID: name, InstanceID: name},
					ExecutionID: "e", JobID: "j", TraceID: "t",
				})
				mu.Lock()
				defer mu.Unlock()
				switch code := leaseclient.CodeOf(err); {
				case err == nil:
					won = append(won, a)
				case code != leaseclient.CodeConflict:
					t.Errorf("round %d: %v", round, err)
				}
			})
		}
		close(gate)
		wg.Wait()

		if len(won) != 1 {
			t.Fatalf("round %d has %d winners", round, len(won))
		}
		l := won[0].Lease
		if l.Token != last+1 {
			t.Fatalf("round %d: token %d after %d", round, l.Token, last)
		}
		last = l.Token
		if n := w.LastToken(id); n != last {
			t.Fatalf("round %d: counter %d, token %d", round, n, last)
		}

		_, err := w.Store.Release(t.Context(), leaseclient.ReleaseRequest{
			Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(5 * time.Second)}, Identity: id,
			LeaseID: l.LeaseID, PrincipalID: l.PrincipalID, InstanceID: l.InstanceID, Token: l.Token,
		})
		require.NoError(t, err)
	}
}

func TestAcquireWhoseResponseIsLost(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	cut, via := harness.Link(t, w.Valkey)
	s := w.Start("guarded", "FENCERIDER_VALKEY_URL="+via)
	s.WaitReady()
	events := s.Events()
	harness.WaitForEvent(t, events, "snapshot")

	const body = `{"target_id":"cut","request_id":"request_cut","ttl_ms":30000}`
	cut.DropReplies(true)
	first := s.Control("/v1/leases/acquire", body)
	cut.DropReplies(false)
	require.Equal(t, http.StatusServiceUnavailable, first.Code, "%+v", first)
	c := first.JSON()["code"]
	if c != "lease_outcome_unknown" {
		require.Equal(t, "lease_backend_unavailable", c, first.Body)
	}

	var leases []map[string]any
	for range 2 {
		var a harness.Response
		leasetest.Eventually(t, "the store is back", func() bool {
			a = s.Control("/v1/leases/acquire", body)
			return a.Code == http.StatusOK
		})
		l, _ := a.JSON()["lease"].(map[string]any)
		leases = append(leases, l)
	}

	assert.Equal(t, leases[1]["lease_id"], leases[0]["lease_id"], "%v %v", leases[0], leases[1])
	assert.Equal(t, leases[1]["fencing_token"], leases[0]["fencing_token"], "%v %v", leases[0], leases[1])
	assert.Equal(t, 1.0, leases[0]["fencing_token"], "%v %v", leases[0], leases[1])
	if n := w.LastToken(harness.Identity(t, "cut")); n != 1 {
		t.Errorf("the counter moved to %d", n)
	}

	// Both requests returned the same lease, so there is one event.
	harness.WaitForEvent(t, events, "lease_acquired")
	s.Control("/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, leases[0]["lease_id"]))
	harness.WaitForEvent(t, events, "lease_released")
	s.Stop()
	for e := range events {
		if e["event"] == "lease_acquired" || e["event"] == "lease_lost" {
			t.Errorf("a second event: %v", e)
		}
	}
	cut.SetDown(true)
}

func TestManyLeasesAtOnceOverTheControlSocket(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.Start("guarded")
	s.WaitReady()
	events := s.Events()
	harness.WaitForEvent(t, events, "snapshot")

	ids := map[string]string{}
	for i := range 20 {
		name := fmt.Sprint("many-", i)
		a := s.Control("/v1/leases/acquire", fmt.Sprintf(`{"target_id":%q}`, name))
		require.Equal(t, http.StatusOK, a.Code, "%+v", a)
		require.Equal(t, "lease_acquired", a.JSON()["code"], "%+v", a)
		l, _ := a.JSON()["lease"].(map[string]any)
		ids[name], _ = l["lease_id"].(string)
	}

	a := s.Control("/v1/leases/acquire", `{"target_id":"many-0"}`)
	assert.Equal(t, http.StatusConflict, a.Code, "%+v", a)
	assert.Equal(t, true, a.JSON()["retryable"], "%+v", a)

	// The sidecar renews both leases, so they last longer than their TTL.
	deadline := time.Now().Add(2 * harness.LeaseTTL)
	leasetest.Eventually(t, "twice the TTL has passed", func() bool { return time.Now().After(deadline) })
	for name, id := range ids {
		a := s.Control("/v1/leases/inspect", fmt.Sprintf(`{"target_id":%q}`, name))
		l, _ := a.JSON()["lease"].(map[string]any)
		require.Equal(t, http.StatusOK, a.Code, "%+v", a)
		require.Equal(t, id, l["lease_id"], "%+v", a)
		require.Equal(t, "active", l["state"], "%+v", a)

		a = s.Control("/v1/leases/renew", fmt.Sprintf(`{"lease_id":%q}`, id))
		require.Equal(t, http.StatusOK, a.Code, "%+v", a)
		a = s.Control("/v1/leases/release", fmt.Sprintf(`{"lease_id":%q,"fencing_token":1}`, id))
		require.Equal(t, http.StatusOK, a.Code, "%+v", a)
		require.Equal(t, "lease_released", a.JSON()["code"], "%+v", a)
		a = s.Control("/v1/leases/renew", fmt.Sprintf(`{"lease_id":%q}`, id))
		require.Equal(t, http.StatusConflict, a.Code, "%+v", a)
		require.Equal(t, "lease_lost", a.JSON()["code"], "%+v", a)
	}

	s.Stop()
	if e := harness.WaitForEvent(t, events, "shutting_down"); e == nil {
		t.Error("nobody was told")
	}
}

func TestShutdownReleasesLeases(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	a := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=60s")
	a.Stop()
	b := w.StartWithLease("guarded", "target")
	if n := w.LastToken(harness.Identity(t, "target")); n != 2 {
		t.Errorf("counter %d", n)
	}
	b.Stop()
}

func TestUnavailableLeaseHasItsOwnExitCode(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	a := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=60s")
	for _, how := range []string{"FENCERIDER_LEASE_WAIT=500ms", "FENCERIDER_LEASE_ON_CONFLICT=exit"} {
		b := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=target", how)
		if code := b.WaitExitCode(); code != 4 {
			t.Errorf("%s: exit code %d\n%s", how, code, b.Logs())
		}
	}
	a.Stop()
}

func TestSidecarThatExitsOnLeaseLoss(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		lose func(w *harness.World, s *harness.Sidecar)
		want int
	}{
		"revoked": {func(w *harness.World, _ *harness.Sidecar) {
			w.InvalidateLease(harness.Identity(w.T, "target"), leaseclient.StateRevoked)
		}, 5},
		"released": {func(_ *harness.World, s *harness.Sidecar) {
			s.Control("/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, harness.StatusLease(s)["lease_id"]))
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_ON_LOSS=exit", "FENCERIDER_LEASE_TTL=60s")
			s.MustPut("x", `{}`)

			tc.lose(w, s)
			if code := s.WaitExitCode(); code != tc.want {
				t.Errorf("exit code %d\n%s", code, s.Logs())
			}

			// Another sidecar gets the target at once.
			w.StartWithLease("guarded", "target").Stop()
		})
	}
}
