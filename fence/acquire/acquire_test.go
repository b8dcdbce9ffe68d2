package acquire

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

const pause = time.Minute

// fixture is an acquirer on the real scripts.
type fixture struct {
	*Acquirer
	t     *testing.T
	store *valkeystore.Store
	link  *leasetest.Link
	// ids are the new request ids.
	ids []string
	// incident is the incident id with which a lease is ended.
	incident string
}

func virtual(t *testing.T, test func(f *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f, clock := &fixture{t: t, link: leasetest.NewValkey(t).Link(t), incident: "incident"}, &leasetest.Clock{}
		store, err := valkeystore.Open(valkeystore.Options{URL: "valkey://valkey.invalid:1", Dial: f.link.Dial, Clock: clock, TrustHistory: true})
		require.NoError(t, err, "open the store")
		t.Cleanup(store.Close)
		_, err = store.Init(t.Context(), valkeystore.InitOptions{Shards: 1})
		require.NoError(t, err, "create the namespace")
		f.store = store
		f.Acquirer = New(Options{Store: f.store, Clock: clock, Deadline: 5 * time.Second})
		test(f)
	})
}

func owner(name string) leaseclient.Owner {
	return leaseclient.Owner{PrincipalID: name, ClientID: name, CredentialID: leaseclient.NewID("credential"), InstanceID: name}
}

var sidecar = owner("sidecar")

func (f *fixture) request() Request {
	return Request{
		AcquireRequest: leaseclient.AcquireRequest{
			Identity: fencetest.Ref("a", 0).Identity, Owner: sidecar, ExecutionID: "e", JobID: "j", TraceID: "t",
		},
		OnNew: func(r leaseclient.AcquireRequest) { f.ids = append(f.ids, r.RequestID) },
	}
}

func (f *fixture) gets(r Request) leaseclient.Lease {
	f.t.Helper()
	a, err := f.Acquire(f.t.Context(), r)
	require.NoError(f.t, err, "acquire")
	return a.Lease
}

// end has a principal end a lease.
func (f *fixture) end(l leaseclient.Lease, to leaseclient.State, by string) {
	f.t.Helper()
	_, err := f.store.Invalidate(f.t.Context(), leaseclient.InvalidateRequest{
		Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(time.Second)},
		To:   to, Identity: l.Identity, LeaseID: l.LeaseID, Token: l.Token, Admin: owner(by),
		Reason: "test", Incident: f.incident, CorrelationID: "corr", DecisionID: "decision",
	})
	require.NoError(f.t, err, "end the lease")
}

func TestRequestWithLostReplyIsRetriedWithSameID(t *testing.T) {
	virtual(t, func(f *fixture) {
		first := f.gets(f.request()) // the server learns the script
		f.end(first, leaseclient.StateReleased, "sidecar")
		f.link.FailAt(1, true)
		next := f.gets(f.request())
		assert.True(f.t, f.link.Failed(), "an answer was lost")
		assert.Len(f.t, f.ids, 2, "request ids")
		assert.Equal(f.t, first.Token+1, next.Token, "the token")
	})
}

func TestRepeatedRequestWhoseLeaseHasEndedIsReplaced(t *testing.T) {
	virtual(t, func(f *fixture) {
		r := f.request()
		first := f.gets(r)
		r.RequestID = f.ids[0]
		f.Resume(r.AcquireRequest)
		assert.Equal(f.t, first.LeaseID, f.gets(f.request()).LeaseID, "the lease of the pending request")
		f.end(first, leaseclient.StateReleased, "sidecar")
		f.Resume(r.AcquireRequest)
		assert.Greater(f.t, f.gets(f.request()).Token, first.Token, "the token after the end of that lease")
	})
}

func TestRequestIsAwaitedAfterCallerCancels(t *testing.T) {
	virtual(t, func(f *fixture) {
		ctx, cancel := context.WithCancel(f.t.Context())
		r := f.request()
		r.OnNew = func(leaseclient.AcquireRequest) { cancel() }
		a, err := f.Acquire(ctx, r)
		require.NoError(f.t, err, "acquire")
		assert.Equal(f.t, leaseclient.StateActive, a.Current)
	})
}

func TestAnotherHolderIsWaitedFor(t *testing.T) {
	virtual(t, func(f *fixture) {
		held := f.gets(f.request())
		r, busy, start := f.request(), 0, time.Now()
		r.Wait, r.OnBusy = 3*time.Second, func() { busy++ }
		_, err := f.Acquire(f.t.Context(), r)
		assert.Equal(f.t, leaseclient.CodeConflict, leaseclient.CodeOf(err), "the answer after the wait")
		assert.InDelta(f.t, r.Wait, time.Since(start), float64(time.Second), "the wait")
		r.Wait = 2 * held.TTL()
		assert.Greater(f.t, f.gets(r).Token, held.Token, "the token after the holder's lease has expired")
		assert.Equal(f.t, 2, busy, "calls of OnBusy")
	})
}

func TestRevokedOrForceReleasedLeaseIsNotReacquiredDuringPause(t *testing.T) {
	for name, c := range map[string]struct {
		to     leaseclient.State
		by     string
		heard  leaseclient.LossReason
		pauses bool
	}{
		"revoked":             {leaseclient.StateRevoked, "operator", leaseclient.LossRevoked, true},
		"revoked unheard":     {leaseclient.StateRevoked, "operator", leaseclient.LossRenewalRejected, true},
		"force-released":      {leaseclient.StateReleased, "operator", leaseclient.LossForceReleased, true},
		"forced by its owner": {leaseclient.StateReleased, "sidecar", leaseclient.LossForceReleased, true},
		"ended by StarIntel":  {leaseclient.StateReleased, endedByStarIntel, leaseclient.LossReleased, true},
		"ended by a recovery": {leaseclient.StateRevoked, endedByRecovery, leaseclient.LossRenewalRejected, false},
		"ended by its owner":  {leaseclient.StateReleased, "sidecar", leaseclient.LossReleased, false},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(f *fixture) {
				l := f.gets(f.request())
				f.end(l, c.to, c.by)
				f.RecordLoss(l, c.heard, pause)
				if c.pauses {
					time.Sleep(pause - time.Second) // virtual time
					_, err := f.Acquire(f.t.Context(), f.request())
					require.ErrorIs(f.t, err, ErrRevokedOrForceReleased)
					time.Sleep(time.Second) // virtual time
				}
				f.gets(f.request())
			})
		})
	}
}

func TestCancellationOfAJobCausesNoPause(t *testing.T) {
	for _, heard := range []leaseclient.LossReason{leaseclient.LossForceReleased, leaseclient.LossRenewalRejected} {
		t.Run(string(heard), func(t *testing.T) {
			virtual(t, func(f *fixture) {
				l := f.gets(f.request())
				f.incident = CancelIncident
				f.end(l, leaseclient.StateReleased, "operator")

				f.RecordLoss(l, heard, pause)

				f.gets(f.request())
			})
		})
	}
}

func TestForceReleasePausesUntilTheHistoryShowsACancellation(t *testing.T) {
	virtual(t, func(f *fixture) {
		l := f.gets(f.request())
		f.incident = CancelIncident
		f.end(l, leaseclient.StateReleased, "operator")
		f.RecordLoss(l, leaseclient.LossForceReleased, pause)

		f.link.SetDown(true)
		require.ErrorIs(f.t, f.CheckAllowed(f.t.Context(), l.Identity), ErrRevokedOrForceReleased)

		f.link.SetDown(false)
		time.Sleep(5 * time.Second) // virtual time
		assert.NoError(f.t, f.CheckAllowed(f.t.Context(), l.Identity))
	})
}

func TestStarIntelGrantOverridesPause(t *testing.T) {
	virtual(t, func(f *fixture) {
		r := f.request()
		f.RecordLoss(leaseclient.Lease{Identity: r.Identity}, leaseclient.LossRevoked, pause)
		require.ErrorIs(f.t, f.CheckAllowed(f.t.Context(), r.Identity), ErrRevokedOrForceReleased)
		r.NoPause = true
		f.gets(r)
	})
}
