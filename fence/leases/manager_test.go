package leases

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/acquire"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
)

const ttl, hold = 30 * time.Second, 2 * time.Minute

func identityOf(name string) leaseclient.Identity { return fencetest.Ref(name, 0).Identity }

// sidecar is a manager with its jobs. It is the manager's listener.
type sidecar struct {
	*Manager
	t     *testing.T
	store *store
	gate  *fence.Coordinator
	jobs  *jobs.Table
	crash func()

	hearing sync.Mutex
	heard   []string
}

// virtual runs a test with one sidecar in virtual time.
func virtual(t *testing.T, f func(s *sidecar)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f((&sidecar{t: t, store: newStore(t)}).another(nil))
	})
}

// another starts a sidecar on the same store.
func (s *sidecar) another(file *state.File) *sidecar {
	n := &sidecar{t: s.t, store: s.store}
	events := audit.New(audit.Options{Logger: zap.NewNop()})
	gate, err := fence.New(fence.Options{Log: s.store, Clock: &s.store.clock, SweepInterval: -1})
	require.NoError(s.t, err, "start the gate")
	n.gate = gate
	owner := leaseclient.Owner{PrincipalID: "p", ClientID: "c", CredentialID: "k", InstanceID: leaseclient.NewID("instance")}
	if file != nil {
		owner.InstanceID = file.Instance()
	}
	n.Manager = NewManager(Options{
		Store: s.store, Watcher: s.store, Settler: gate, State: file, Audit: audit.LeaseRecorder{Log: events, Owner: owner},
		Clock: &s.store.clock, Logger: zap.NewNop(), Owner: owner,
		Pool:     PoolOptions{MaxHold: hold, Adopt: true, Wait: 10 * time.Second, Idle: 5 * time.Second, MaxLifetime: 24 * time.Hour, ReacquirePause: time.Minute},
		Deadline: time.Second, SettleTimeout: time.Second, DrainTimeout: 10 * time.Second, ExpiryWarning: 10 * time.Second, MaxLeases: 3,
		FirstHeartbeat: time.Minute,
	})
	n.jobs = jobs.New(jobs.Options{Pool: n.Manager, JobTimeout: hold, Clock: &s.store.clock})
	ctx, cancel := context.WithCancel(s.t.Context())
	n.Start(ctx, n)
	n.group.Go(func() { _ = gate.Run(ctx) })
	n.crash = func() { cancel(); n.jobs.Close(); n.Close(); n.Wait() }
	s.t.Cleanup(func() { n.crash(); _ = events.Close() })
	synctest.Wait()
	return n
}

func (s *sidecar) record(what string) {
	s.hearing.Lock()
	defer s.hearing.Unlock()
	s.heard = append(s.heard, what)
}

func (s *sidecar) Admitted(l leaseclient.Lease, before string) { s.jobs.RecordGrant(l.Ref(), before) }
func (s *sidecar) Acquired(leaseclient.Lease)                  { s.record("acquired") }
func (s *sidecar) Expiring(leaseclient.Lease, time.Duration)   { s.record("expiring") }
func (s *sidecar) AttemptStale(leaseclient.Lease)              { s.record("job_lost") }
func (*sidecar) Renewed(bool)                                  {}

func (s *sidecar) Lost(_ leaseclient.Lease, l leaseclient.Loss) {
	if errors.Is(l.Err, ErrStaleAttempt) {
		l.Reason += "_under_job"
	}
	s.record(string(l.Reason))
}

func (s *sidecar) Overrun(ref leaseclient.Ref) string { return s.jobs.ExceededTimeout(ref) }

func (s *sidecar) JobLeft(ref leaseclient.Ref) (left, whole time.Duration) {
	return s.jobs.TimeLeft(ref)
}

func is[T comparable](s *sidecar, got, want T) {
	s.t.Helper()
	if got != want {
		s.t.Fatalf("got %v, want %v", got, want)
	}
}

// requireLeaseAfter lets time pass, and checks the token and the state of a target's latest lease at the store.
func (s *sidecar) requireLeaseAfter(d time.Duration, name, want string) {
	s.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	l := s.store.latest(identityOf(name))
	is(s, fmt.Sprint(l.Token, " ", l.State), want)
}

func (s *sidecar) requireEvents(want string) {
	s.t.Helper()
	synctest.Wait()
	s.hearing.Lock()
	defer s.hearing.Unlock()
	is(s, strings.Join(s.heard, " "), want)
}

// grant acquires a lease that nobody keeps yet.
func (s *sidecar) grant(name string) *leaseclient.Acquired {
	s.t.Helper()
	a, err := s.NewAcquirer().Acquire(s.t.Context(), acquire.Request{AcquireRequest: leaseclient.AcquireRequest{
		Identity: identityOf(name), Owner: s.opts.Owner, ExecutionID: "execution", JobID: "job", TraceID: "trace",
	}})
	is(s, err, nil)
	return a
}

// begin has a commit accepted under a lease.
func (s *sidecar) begin(ref leaseclient.Ref) *fence.Accepted {
	s.t.Helper()
	as, err := s.Gate(s.gate).Begin(s.t.Context(), ref, oneCommit())
	require.NoError(s.t, err, "begin a commit")
	return as[0]
}

func oneCommit() []leaseclient.Commit {
	return []leaseclient.Commit{{ID: leaseclient.NewID("commit"), Kind: leaseclient.KindPublish, Target: "t", Effect: []byte("e"), Once: true}}
}

func TestManagerPresentsALostLeaseUntilTheNextOne(t *testing.T) {
	virtual(t, func(s *sidecar) {
		a := s.grant("a")
		is(s, s.Keep(a, KeepOptions{}), s.Keep(a, KeepOptions{}))
		s.requireLeaseAfter(3*ttl, "a", "1 active")
		is(s, s.Current(a.Lease.Ref()), nil)
		s.store.end(identityOf("a"), leaseclient.StateRevoked, "operator", true)
		s.requireEvents("acquired revoked")
		ref, _ := s.Single(nil)
		is(s, ref, a.Lease.Ref())
		is(s, leaseclient.CodeOf(s.Current(ref)), leaseclient.CodeLost)
		s.Keep(s.grant("a"), KeepOptions{})
		_, known := s.ByID(ref.LeaseID)
		is(s, known, false)
		s.Keep(s.grant("b"), KeepOptions{})
		_, n := s.Single(nil)
		is(s, n, 2)
	})
}

func TestManagerBoundsEndedLeases(t *testing.T) {
	virtual(t, func(s *sidecar) {
		s.opts.Settler = slowSettler{s.gate, 0}
		granted := *s.grant("a")
		for n := range maxEnded + 10 {
			a := granted
			a.Lease.Identity, a.Lease.LeaseID = identityOf(fmt.Sprint(n)), fmt.Sprint("lease_", n)
			s.Keep(&a, KeepOptions{}).Stop(leaseclient.LossExpired)
		}
		synctest.Wait()
		is(s, [...]int{len(s.byID), len(s.latest), len(s.current)}, [...]int{maxEnded, maxEnded, 0})
	})
}

func TestLeaseIsUnusableBeforeHandOver(t *testing.T) {
	for newWorker, heard := range map[bool]string{true: "acquired released", false: ""} {
		virtual(t, func(s *sidecar) {
			k := s.Keep(s.grant("a"), KeepOptions{HandOver: func(_ <-chan struct{}, admit func()) bool {
				s.requireLeaseAfter(2*ttl, "a", "1 active")
				_, held := s.Held(identityOf("a"))
				if is(s, s.AwaitingHandOver() && !held, true); newWorker {
					admit()
				}
				return newWorker
			}})
			is(s, s.WasExposed(k.Lease().LeaseID), newWorker)
			s.ReleaseAll(s.t.Context())
			s.requireLeaseAfter(0, "a", "1 released")
			s.requireEvents(heard)
		})
	}
}

func TestReleasingLeaseWaitsForItsWritesAndForTheStore(t *testing.T) {
	virtual(t, func(s *sidecar) {
		l := s.Keep(s.grant("a"), KeepOptions{}).Lease()
		is(s, s.Bind(l.LeaseID, x), true)
		open := s.begin(l.Ref())
		s.ConnClosed(x)
		s.requireEvents("acquired worker_gone")
		s.requireLeaseAfter(5*time.Second, "a", "1 active")
		s.gate.End(open, leaseclient.OutcomeConfirmed)
		s.store.link.SetDown(true)
		s.requireLeaseAfter(5*time.Second, "a", "1 active")
		s.store.link.SetDown(false)
		s.requireLeaseAfter(time.Second, "a", "1 released")
	})
}

func TestResumeAsksTheStoreAboutEachLease(t *testing.T) {
	virtual(t, func(s *sidecar) {
		file, err := state.Open(filepath.Join(t.TempDir(), "state"), "n")
		is(s, err, nil)
		defer func() { s.crash(); _ = file.Close() }()
		s = s.another(file)
		kept := s.grant("kept")
		is(s, s.TrackWorker(kept.Lease.LeaseID, time.Second, false, nil), nil)
		s.Keep(kept, KeepOptions{})
		s.Keep(s.grant("revoked"), KeepOptions{})
		s.write("pooled")
		synctest.Wait()
		saved := file.Leases()
		s.crash()
		for _, l := range saved {
			is(s, file.Change(map[string]*state.Lease{l.LeaseID: &l}, nil), nil)
		}
		s.store.end(identityOf("revoked"), leaseclient.StateRevoked, "operator", false)
		s.store.link.SetDown(true)

		s = s.another(file)
		go s.Resume(s.t.Context())
		s.requireLeaseAfter(time.Second, "pooled", "1 active")
		is(s, s.Recovering(kept.Lease.LeaseID) && s.Count() == 0, true)
		s.store.link.SetDown(false)
		s.requireLeaseAfter(time.Second, "pooled", "1 released")
		v, _ := s.ViewOf(identityOf("kept"))
		is(s, v.Announced && len(s.All()) == 1 && len(file.Leases()) == 1, true)
		s.requireLeaseAfter(ttl, "kept", "1 active")
		s.RecordHeartbeat(kept.Lease.LeaseID)
		s.requireLeaseAfter(2*time.Second, "kept", "1 released")
		s.requireEvents("acquired worker_silent")
	})
}

func TestManagerPresentsTheLatestOfSeveralLostLeases(t *testing.T) {
	virtual(t, func(s *sidecar) {
		earlier, later := s.Keep(s.grant("a"), KeepOptions{}), s.Keep(s.grant("b"), KeepOptions{})
		later.Stop(leaseclient.LossExpired)
		earlier.Stop(leaseclient.LossExpired)
		synctest.Wait()
		ref, _ := s.Single(nil)
		is(s, ref.LeaseID, later.Lease().LeaseID)
	})
}

func TestStateFileRecordsEndOfMaxLifetime(t *testing.T) {
	virtual(t, func(s *sidecar) {
		end := s.opts.Clock.Boot() + time.Hour
		s.Keep(s.grant("a"), KeepOptions{})
		s.requireLeaseAfter(10*time.Minute, "a", "1 active")
		saved := s.stateOf(s.All()[0].Lease(), false).End
		is(s, end <= saved && saved <= end+ttl, true)
	})
}

func TestStateFileFollowsJobsAndTheirLeases(t *testing.T) {
	virtual(t, func(s *sidecar) {
		file, err := state.Open(filepath.Join(s.t.TempDir(), "state"), "n")
		require.NoError(s.t, err)
		defer func() { s.crash(); _ = file.Close() }()
		s = s.another(file)
		s.job(policy.Decision{OnePerKey: true}).Abandon()
		again := s.job(policy.Decision{OnePerKey: true})
		require.Len(s.t, file.Jobs(), 2, "the stale attempt and its retry")
		require.Len(s.t, file.Leases(), 1, "the lease of the retry")
		again.Complete()
		s.requireLeaseAfter(time.Second, "a", "2 released")
		require.Len(s.t, file.Jobs(), 1, "the stale attempt")
		require.True(s.t, file.Jobs()[0].Repeated, "the stale attempt was done again")
		require.Equal(s.t, again.Ref().LeaseID, file.Jobs()[0].LastLeaseID, "the last lease of the stale attempt")
		require.Empty(s.t, file.Leases(), "leases after the job")
	})
}
