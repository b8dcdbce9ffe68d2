package jobs_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/jobs/cancellation"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// cancellingSidecar is a sidecar with a store of requests.
type cancellingSidecar struct {
	*scriptedSidecar
	store   cancellation.Store
	link    *leasetest.Link
	records *records
	// polls counts the sidecar's reads.
	polls atomic.Int64
	// reruns and audited are guarded by the table's lock.
	reruns  int
	audited []string
}

func runCancelling(t *testing.T, name string, f func(t *testing.T, s *cancellingSidecar)) {
	t.Helper()
	runScripted(t, name, byIdentity, func(t *testing.T, plain *scriptedSidecar) {
		s := &cancellingSidecar{scriptedSidecar: plain, link: leasetest.NewValkey(t).Link(t)}
		store, err := valkeystore.Open(valkeystore.Options{URL: "valkey://valkey.invalid:1", Dial: s.link.Dial, Clock: &s.clock, TrustHistory: true})
		require.NoError(t, err, "open the store")
		t.Cleanup(store.Close)
		_, err = store.Init(t.Context(), valkeystore.InitOptions{Shards: 1})
		require.NoError(t, err, "create the namespace")
		s.store = store
		s.opts.Cancellations = s
		s.opts.OnRetry = func(jobs.RetryCause) { s.reruns++ }
		s.opts.OnCancel = func(r *cancellation.Request) { s.audited = append(s.audited, r.Operator) }
		s.records = s.keepsRecords()
		f(t, s)
	})
}

func (s *cancellingSidecar) Memo(ctx context.Context, scope, name string) (string, error) {
	s.polls.Add(1)
	return s.store.Memo(ctx, scope, name)
}

func (s *cancellingSidecar) ReplaceMemo(ctx context.Context, scope, name, old, text string, keep time.Duration) (string, error) {
	return s.store.ReplaceMemo(ctx, scope, name, old, text, keep)
}

// operatorCancels places the request for the message "1", and for a lease if one is given.
func (s *cancellingSidecar) operatorCancels(run leaseclient.Ref) *cancellation.Request {
	s.t.Helper()
	r := &cancellation.Request{
		Store: s.store, Lock: identity("a"), Digest: "1", ID: "request", LeaseID: run.LeaseID, Token: run.Token, Operator: "ada", Reason: "stuck",
	}
	require.NoError(s.t, r.Put(s.t.Context()))
	return r
}

func (s *cancellingSidecar) forceReleases(j jobs.Job) {
	s.ReleaseOnTimeout(j.Ref().LeaseID)
	s.table.PollCancellationOfLease(j.Ref())
}

// cancelFirstAttempt returns a job at the worker that has taken its request.
func (s *cancellingSidecar) cancelFirstAttempt() (jobs.Job, *cancellation.Request) {
	s.t.Helper()
	j := s.delivers("1")
	s.timeToLease(j)
	r := s.operatorCancels(j.Ref())
	s.forceReleases(j)
	require.True(s.t, j.Cancelled())
	return j, r
}

func (s *cancellingSidecar) stateOf(r *cancellation.Request) cancellation.State {
	s.t.Helper()
	advanceTime(tick)
	state, err := r.State(s.t.Context())
	require.NoError(s.t, err)
	return state
}

func TestCancelledAttemptIsRejectedInPlaceOfItsRequeue(t *testing.T) {
	runCancelling(t, "the request is complete only with the broker's proof", func(t *testing.T, s *cancellingSidecar) {
		j, r := s.cancelFirstAttempt()

		received := j.Cancel()
		assert.Equal(t, cancellation.Taken, s.stateOf(r))

		received()
		assert.Equal(t, cancellation.Rejected, s.stateOf(r))
	})
	runCancelling(t, "the proof outlasts a short outage", func(t *testing.T, s *cancellingSidecar) {
		j, r := s.cancelFirstAttempt()
		s.link.SetDown(true)

		j.Cancel()()
		advanceTime(2 * time.Second)
		s.link.SetDown(false)
		advanceTime(5 * time.Second)

		assert.Equal(t, cancellation.Rejected, s.stateOf(r))
	})
	runCancelling(t, "it has one record, and no rerun", func(t *testing.T, s *cancellingSidecar) {
		j, _ := s.cancelFirstAttempt()
		s.reportLines()

		j.Cancel()
		j.RecordRequeue() // the channel closes
		j.Abandon()

		assert.Equal(t, "rejected cancelled", s.records.String())
		assert.Equal(t, "stuck", (*s.records)[0].Refusal)
		assert.Equal(t, j.Ref().Token, (*s.records)[0].Token)
		assert.Equal(t, []string{"ada"}, s.audited)
		assert.Zero(t, s.reruns)
		s.requireEvents("the job leaves no note")
	})
	runCancelling(t, "the worker's report that the run has stopped changes nothing", func(t *testing.T, s *cancellingSidecar) {
		j, _ := s.cancelFirstAttempt()

		s.table.RecordStopped(j.Ref().LeaseID, nil)

		assert.True(t, j.Cancelled())
	})
}

func TestEqualMessageIsNoRetryOfACancelledJob(t *testing.T) {
	for name, meanwhile := range map[string]func(*cancellingSidecar){
		"in the same process":  func(*cancellingSidecar) {},
		"after the state file": func(s *cancellingSidecar) { advanceTime(2 * tick); s.crash() },
	} {
		runCancelling(t, name, func(t *testing.T, s *cancellingSidecar) {
			j, _ := s.cancelFirstAttempt()
			j.Cancel()
			j.Abandon()
			meanwhile(s)

			require.ErrorIs(t, s.awaitFor(s.delivers("1"), time.Second), jobs.ErrBlockedByStaleAttempt)
			assert.False(t, s.accepts("a", "", false), "the cancelled run writes")
		})
	}
	runCancelling(t, "that another sidecar has rejected", func(t *testing.T, s *cancellingSidecar) {
		j := s.delivers("1")
		s.timeToLease(j)
		j.Abandon()
		elsewhere := s.operatorCancels(leaseclient.Ref{}).NewClaim()
		require.NoError(t, elsewhere.Complete(t.Context()))

		equal := s.redelivers("1")

		assert.False(t, s.awaitFor(equal, time.Second) == nil && equal.Deliver(), "the equal message runs")
	})
}

func TestRequestMissesAFirstAttemptThatTheOperatorHasNotSeen(t *testing.T) {
	runCancelling(t, "a new message", func(t *testing.T, s *cancellingSidecar) {
		s.operatorCancels(leaseclient.Ref{})

		s.timeToLease(s.delivers("1"))

		assert.Zero(t, s.polls.Load())
	})
	runCancelling(t, "a message that only a sidecar has had", func(t *testing.T, s *cancellingSidecar) {
		s.operatorCancels(leaseclient.Ref{})
		s.storeMarker("1", time.Minute, true, 0)

		s.timeToLease(s.redelivers("1"))

		assert.Zero(t, s.polls.Load())
	})
	runCancelling(t, "a run whose lease somebody else takes away", func(t *testing.T, s *cancellingSidecar) {
		r := s.operatorCancels(leaseclient.Ref{LeaseID: "of an earlier job"})
		j := s.delivers("1")
		s.timeToLease(j)

		s.forceReleases(j)

		assert.False(t, j.Cancelled())
		assert.Equal(t, cancellation.Open, s.stateOf(r))
	})
}

func TestCancelledJobHasNoRetry(t *testing.T) {
	for name, nextRun := range map[string]func(*cancellingSidecar) jobs.Job{
		"after a redelivery": func(s *cancellingSidecar) jobs.Job { return s.redelivers("1") },
		"after a rerun in this sidecar": func(s *cancellingSidecar) jobs.Job {
			j := s.delivers("1")
			s.timeToLease(j)
			j.ScheduleRetry()
			return j
		},
		"behind its stale attempt": func(s *cancellingSidecar) jobs.Job {
			j := s.delivers("1")
			s.timeToLease(j)
			s.ReleaseOnTimeout(j.Ref().LeaseID)
			j.RecordRequeue()
			return s.redelivers("1")
		},
	} {
		runCancelling(t, name, func(t *testing.T, s *cancellingSidecar) {
			j := nextRun(s)
			r := s.operatorCancels(leaseclient.Ref{})

			require.ErrorIs(t, s.awaitFor(j, 2*time.Second), jobs.ErrCancelled)
			assert.False(t, j.Deliver())
			j.Cancel()()

			assert.Equal(t, cancellation.Rejected, s.stateOf(r))
			assert.Contains(t, s.records.String(), "rejected cancelled")
			assert.False(t, s.accepts("a", "", false), "a lease is held")
		})
	}
	runCancelling(t, "behind another job that is held back", func(t *testing.T, s *cancellingSidecar) {
		s.timeToLease(s.delivers("0"))
		s.grantElsewhere("a")
		s.operatorCancels(leaseclient.Ref{})
		require.ErrorIs(t, s.awaitFor(s.redelivers("2"), tick), jobs.ErrBlockedByStaleAttempt)

		assert.ErrorIs(t, s.awaitFor(s.redelivers("1"), tick), jobs.ErrCancelled)
	})
	runCancelling(t, "within a second, however long it has been held back", func(t *testing.T, s *cancellingSidecar) {
		s.timeToLease(s.delivers("0"))
		s.grantElsewhere("a")
		result := s.awaits(s.redelivers("1"))
		advanceTime(20 * time.Second)

		s.operatorCancels(leaseclient.Ref{})
		advanceTime(time.Second + 2*tick)

		require.NotEmpty(t, result, "the job still waits")
		assert.ErrorIs(t, <-result, jobs.ErrCancelled)
	})
	runCancelling(t, "within a second while it waits for CouchDB", func(t *testing.T, s *cancellingSidecar) {
		j := s.delivers("1")
		s.timeToLease(j)
		s.table.WriteFailed(atServer(jobs.ServerDown, func(context.Context) bool { return false }))
		require.True(t, acknowledges(j) && j.ScheduleRetry(), "the job stays")
		result := s.awaits(j)
		advanceTime(5 * time.Second)

		s.operatorCancels(leaseclient.Ref{})
		advanceTime(time.Second + 2*tick)

		require.NotEmpty(t, result, "the job still waits")
		assert.ErrorIs(t, <-result, jobs.ErrCancelled)
	})
	runCancelling(t, "during the pause after a revocation", func(t *testing.T, s *cancellingSidecar) {
		r := &cancellation.Request{Store: s.store, Lock: identity("revoked"), Digest: "1", ID: "request"}
		require.NoError(t, r.Put(t.Context()))
		j := s.addWith("revoked", func(r *jobs.Request) { r.Digest, r.Redelivered = "1", true })

		assert.ErrorIs(t, s.awaitFor(j, time.Second), jobs.ErrCancelled)
	})
	runCancelling(t, "whichever of its further runs loses its lease", func(t *testing.T, s *cancellingSidecar) {
		j := s.redelivers("1")
		s.timeToLease(j)
		s.operatorCancels(leaseclient.Ref{})

		s.forceReleases(j)

		assert.True(t, j.Cancelled())
	})
}

func TestJobThatIsNotRejectedReleasesItsCancelRequest(t *testing.T) {
	for name, leaves := range map[string]func(jobs.Job){
		"it is requeued":           jobs.Job.RecordRequeue,
		"its channel closes":       jobs.Job.Abandon,
		"its own answer has won":   jobs.Job.Complete,
		"max_requeues gives it up": jobs.Job.RejectForMaxRequeues,
	} {
		runCancelling(t, name, func(t *testing.T, s *cancellingSidecar) {
			j, r := s.cancelFirstAttempt()

			leaves(j)

			assert.False(t, j.Cancelled())
			assert.Equal(t, cancellation.Open, s.stateOf(r))
		})
	}
	runCancelling(t, "a job that is held back takes it again at its redelivery", func(t *testing.T, s *cancellingSidecar) {
		s.timeToLease(s.delivers("0"))
		s.grantElsewhere("a")
		r := s.operatorCancels(leaseclient.Ref{})
		j := s.redelivers("1")
		require.ErrorIs(t, s.awaitFor(j, tick), jobs.ErrCancelled)

		j.RecordRequeue()
		j.Abandon()
		require.Equal(t, cancellation.Open, s.stateOf(r))

		assert.ErrorIs(t, s.awaitFor(s.redelivers("1"), tick), jobs.ErrCancelled)
	})
	runCancelling(t, "a deferred job that is held back does not poll", func(t *testing.T, s *cancellingSidecar) {
		s.timeToLease(s.delivers("0"))
		s.grantElsewhere("a")
		s.operatorCancels(leaseclient.Ref{})
		j := s.redelivers("1")
		j.DeferRequeue(jobs.DeferTimeouts{Contended: time.Minute, Idle: time.Minute})

		require.ErrorIs(t, s.awaitFor(j, 5*time.Second), jobs.ErrBlockedByStaleAttempt)

		assert.Zero(t, s.polls.Load())
	})
	runCancelling(t, "it is requeued before the poll", func(t *testing.T, s *cancellingSidecar) {
		j := s.delivers("1")
		s.timeToLease(j)
		r := s.operatorCancels(j.Ref())
		j.RecordRequeue()

		s.forceReleases(j)

		assert.False(t, j.Cancelled())
		assert.Equal(t, cancellation.Open, s.stateOf(r))
	})
}

func TestJobWaitsWhileAnotherDeliveryHasItsRequest(t *testing.T) {
	for name, c := range map[string]struct {
		other func(*cancellation.Claim, context.Context) error
		want  error
	}{
		"that one is requeued": {(*cancellation.Claim).Release, jobs.ErrCancelled},
		"that one is rejected": {(*cancellation.Claim).Complete, nil},
	} {
		runCancelling(t, name, func(t *testing.T, s *cancellingSidecar) {
			other := s.operatorCancels(leaseclient.Ref{}).NewClaim()
			_, err := other.Take(t.Context())
			require.NoError(t, err)

			result := s.awaits(s.redelivers("1"))
			advanceTime(2 * time.Second)
			require.Empty(t, result)
			assert.Equal(t, "an operator is cancelling this job or an identical message", s.status("a").Detail)

			require.NoError(t, c.other(other, t.Context()))
			assert.ErrorIs(t, <-result, c.want)
		})
	}
}

func TestPollCostsLittleWhereNobodyCancels(t *testing.T) {
	runCancelling(t, "one read for a redelivery", func(t *testing.T, s *cancellingSidecar) {
		s.timeToLease(s.redelivers("1"))

		assert.EqualValues(t, 1, s.polls.Load())
	})
	runCancelling(t, "one read for a rerun", func(t *testing.T, s *cancellingSidecar) {
		j := s.delivers("1")
		s.timeToLease(j)

		j.ScheduleRetry()
		s.timeToLease(j)

		assert.EqualValues(t, 1, s.polls.Load())
	})
	runCancelling(t, "one read a second for a job that is held back", func(t *testing.T, s *cancellingSidecar) {
		s.timeToLease(s.delivers("0"))
		s.grantElsewhere("a")
		j := s.redelivers("1")

		for range 100 {
			require.ErrorIs(t, s.awaitFor(j, 100*time.Millisecond), jobs.ErrBlockedByStaleAttempt)
		}

		assert.InDelta(t, 10, s.polls.Load(), 1)
	})
	runCancelling(t, "and no more if it goes back to its queue in between", func(t *testing.T, s *cancellingSidecar) {
		s.timeToLease(s.delivers("0"))
		s.grantElsewhere("a")

		for range 100 {
			j := s.redelivers("1")
			require.ErrorIs(t, s.awaitFor(j, 100*time.Millisecond), jobs.ErrBlockedByStaleAttempt)
			j.RecordRequeue()
			j.Abandon()
		}

		assert.InDelta(t, 10, s.polls.Load(), 1)
	})
	runCancelling(t, "a read that fails stops no job", func(t *testing.T, s *cancellingSidecar) {
		s.operatorCancels(leaseclient.Ref{})
		s.link.Blackhole()

		assert.LessOrEqual(t, s.timeToLease(s.redelivers("1")), 2*time.Second+tick)
	})
}

func TestStatusNamesOnlyJobsThatCanBeCancelled(t *testing.T) {
	shares := func(r *jobs.Request) { r.Digest, r.Decision.OnePerKey = "1", false }
	for name, c := range map[string]struct {
		given   func(*scriptedSidecar)
		digest  string
		repeats bool
	}{
		"a first run":           {func(s *scriptedSidecar) { s.timeToLease(s.delivers("1")) }, "1", false},
		"a retry":               {func(s *scriptedSidecar) { s.timeToLease(s.redelivers("1")) }, "1", true},
		"between two runs":      {func(s *scriptedSidecar) { s.redelivers("1") }, "1", true},
		"before its first run":  {func(s *scriptedSidecar) { s.delivers("1") }, "", false},
		"under a shared lease":  {func(s *scriptedSidecar) { s.timeToLease(s.addWith("a", shares)) }, "", false},
		"under another's lease": {func(s *scriptedSidecar) { s.untimed = true; s.timeToLease(s.delivers("1")) }, "", false},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			c.given(s)

			assert.Equal(t, c.digest, s.status("a").Digest)
			assert.Equal(t, c.repeats, s.status("a").Repeats)
		})
	}
}
