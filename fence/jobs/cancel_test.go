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

// cancelling is a sidecar with a store of requests.
type cancelling struct {
	*scripted
	store   cancellation.Store
	link    *leasetest.Link
	records *records
	// polls counts the sidecar's reads.
	polls atomic.Int64
	// reruns and audited are guarded by the table's lock.
	reruns  int
	audited []string
}

func runCancelling(t *testing.T, name string, f func(t *testing.T, s *cancelling)) {
	t.Helper()
	runScripted(t, name, byIdentity, func(t *testing.T, plain *scripted) {
		s := &cancelling{scripted: plain, link: leasetest.NewValkey(t).Link(t)}
		store, err := valkeystore.Open(valkeystore.Options{URL: "valkey://valkey.invalid:1", Dial: s.link.Dial, Clock: &s.clock, TrustHistory: true})
		require.NoError(t, err, "open the store")
		t.Cleanup(store.Close)
		_, err = store.Init(t.Context(), valkeystore.InitOptions{Shards: 1})
		require.NoError(t, err, "create the namespace")
		s.store = store
		s.opts.Cancellations = s
		s.opts.OnRerun = func(jobs.RerunCause) { s.reruns++ }
		s.opts.OnCancel = func(r *cancellation.Request) { s.audited = append(s.audited, r.Operator) }
		s.records = s.keepsRecords()
		f(t, s)
	})
}

func (s *cancelling) Memo(ctx context.Context, scope, name string) (string, error) {
	s.polls.Add(1)
	return s.store.Memo(ctx, scope, name)
}

func (s *cancelling) ReplaceMemo(ctx context.Context, scope, name, old, text string, keep time.Duration) (string, error) {
	return s.store.ReplaceMemo(ctx, scope, name, old, text, keep)
}

// operatorCancels places the request for the message "1", and for a lease if one is given.
func (s *cancelling) operatorCancels(run leaseclient.Ref) *cancellation.Request {
	s.t.Helper()
	r := &cancellation.Request{
		Store: s.store, Lock: identity("a"), Digest: "1", ID: "request", LeaseID: run.LeaseID, Token: run.Token, Operator: "ada", Reason: "stuck",
	}
	require.NoError(s.t, r.Place(s.t.Context()))
	return r
}

func (s *cancelling) forceReleases(j jobs.Job) {
	s.Expire(j.Ref().LeaseID)
	s.table.PollCancellationOfLoss(j.Ref())
}

// cancelsFirstRun returns a job in hand that has taken its request.
func (s *cancelling) cancelsFirstRun() (jobs.Job, *cancellation.Request) {
	s.t.Helper()
	j := s.delivers("1")
	s.takes(j)
	r := s.operatorCancels(j.Ref())
	s.forceReleases(j)
	require.True(s.t, j.Cancelled())
	return j, r
}

func (s *cancelling) stateOf(r *cancellation.Request) cancellation.State {
	s.t.Helper()
	passes(tick)
	state, err := r.State(s.t.Context())
	require.NoError(s.t, err)
	return state
}

func TestCancelledRunIsRejectedInPlaceOfItsRequeue(t *testing.T) {
	runCancelling(t, "the request is complete only with the broker's proof", func(t *testing.T, s *cancelling) {
		j, r := s.cancelsFirstRun()

		received := j.Cancel()
		assert.Equal(t, cancellation.Taken, s.stateOf(r))

		received()
		assert.Equal(t, cancellation.Rejected, s.stateOf(r))
	})
	runCancelling(t, "the proof outlasts a short outage", func(t *testing.T, s *cancelling) {
		j, r := s.cancelsFirstRun()
		s.link.Down(true)

		j.Cancel()()
		passes(2 * time.Second)
		s.link.Down(false)
		passes(5 * time.Second)

		assert.Equal(t, cancellation.Rejected, s.stateOf(r))
	})
	runCancelling(t, "it has one record, and no rerun", func(t *testing.T, s *cancelling) {
		j, _ := s.cancelsFirstRun()
		s.heard()

		j.Cancel()
		j.Requeuing() // the channel closes
		j.Abandon()

		assert.Equal(t, "rejected cancelled", s.records.String())
		assert.Equal(t, "stuck", (*s.records)[0].Refusal)
		assert.Equal(t, j.Ref().Token, (*s.records)[0].Token)
		assert.Equal(t, []string{"ada"}, s.audited)
		assert.Zero(t, s.reruns)
		s.requireEvents("the job leaves no note")
	})
	runCancelling(t, "the worker's report that the run has stopped changes nothing", func(t *testing.T, s *cancelling) {
		j, _ := s.cancelsFirstRun()

		s.table.Stopped(j.Ref().LeaseID, nil)

		assert.True(t, j.Cancelled())
	})
}

func TestEqualMessageIsNoSecondRunOfACancelledJob(t *testing.T) {
	for name, meanwhile := range map[string]func(*cancelling){
		"in the same process":  func(*cancelling) {},
		"after the state file": func(s *cancelling) { passes(2 * tick); s.crash() },
	} {
		runCancelling(t, name, func(t *testing.T, s *cancelling) {
			j, _ := s.cancelsFirstRun()
			j.Cancel()
			j.Abandon()
			meanwhile(s)

			require.ErrorIs(t, s.awaitFor(s.delivers("1"), time.Second), jobs.ErrElsewhere)
			assert.False(t, s.accepts("a", "", false), "the cancelled run writes")
		})
	}
	runCancelling(t, "that another sidecar has rejected", func(t *testing.T, s *cancelling) {
		j := s.delivers("1")
		s.takes(j)
		j.Abandon()
		elsewhere := s.operatorCancels(leaseclient.Ref{}).NewAssignment()
		require.NoError(t, elsewhere.Complete(t.Context()))

		equal := s.redelivers("1")

		assert.False(t, s.awaitFor(equal, time.Second) == nil && equal.HandOut(), "the equal message runs")
	})
}

func TestRequestMissesAFirstRunThatTheOperatorHasNotSeen(t *testing.T) {
	runCancelling(t, "a new message", func(t *testing.T, s *cancelling) {
		s.operatorCancels(leaseclient.Ref{})

		s.takes(s.delivers("1"))

		assert.Zero(t, s.polls.Load())
	})
	runCancelling(t, "a message that only a sidecar has had", func(t *testing.T, s *cancelling) {
		s.operatorCancels(leaseclient.Ref{})
		s.note("1", time.Minute, true, 0)

		s.takes(s.redelivers("1"))

		assert.Zero(t, s.polls.Load())
	})
	runCancelling(t, "a run whose lease somebody else takes away", func(t *testing.T, s *cancelling) {
		r := s.operatorCancels(leaseclient.Ref{LeaseID: "of an earlier job"})
		j := s.delivers("1")
		s.takes(j)

		s.forceReleases(j)

		assert.False(t, j.Cancelled())
		assert.Equal(t, cancellation.Open, s.stateOf(r))
	})
}

func TestCancelledJobHasNoFurtherRun(t *testing.T) {
	for name, nextRun := range map[string]func(*cancelling) jobs.Job{
		"after a redelivery": func(s *cancelling) jobs.Job { return s.redelivers("1") },
		"after a rerun in this sidecar": func(s *cancelling) jobs.Job {
			j := s.delivers("1")
			s.takes(j)
			j.Again()
			return j
		},
		"behind its lost run": func(s *cancelling) jobs.Job {
			j := s.delivers("1")
			s.takes(j)
			s.Expire(j.Ref().LeaseID)
			j.Requeuing()
			return s.redelivers("1")
		},
	} {
		runCancelling(t, name, func(t *testing.T, s *cancelling) {
			j := nextRun(s)
			r := s.operatorCancels(leaseclient.Ref{})

			require.ErrorIs(t, s.awaitFor(j, 2*time.Second), jobs.ErrCancelled)
			assert.False(t, j.HandOut())
			j.Cancel()()

			assert.Equal(t, cancellation.Rejected, s.stateOf(r))
			assert.Contains(t, s.records.String(), "rejected cancelled")
			assert.False(t, s.accepts("a", "", false), "a lease is held")
		})
	}
	runCancelling(t, "behind another job that is held back", func(t *testing.T, s *cancelling) {
		s.takes(s.delivers("0"))
		s.elsewhere("a")
		s.operatorCancels(leaseclient.Ref{})
		require.ErrorIs(t, s.awaitFor(s.redelivers("2"), tick), jobs.ErrElsewhere)

		assert.ErrorIs(t, s.awaitFor(s.redelivers("1"), tick), jobs.ErrCancelled)
	})
	runCancelling(t, "within a second, however long it has been held back", func(t *testing.T, s *cancelling) {
		s.takes(s.delivers("0"))
		s.elsewhere("a")
		result := s.awaits(s.redelivers("1"))
		passes(20 * time.Second)

		s.operatorCancels(leaseclient.Ref{})
		passes(time.Second + 2*tick)

		require.NotEmpty(t, result, "the job still waits")
		assert.ErrorIs(t, <-result, jobs.ErrCancelled)
	})
	runCancelling(t, "within a second while it waits for CouchDB", func(t *testing.T, s *cancelling) {
		j := s.delivers("1")
		s.takes(j)
		s.table.WriteFailed(atServer(jobs.ServerDown, func(context.Context) bool { return false }))
		require.True(t, acknowledges(j) && j.Again(), "the job stays")
		result := s.awaits(j)
		passes(5 * time.Second)

		s.operatorCancels(leaseclient.Ref{})
		passes(time.Second + 2*tick)

		require.NotEmpty(t, result, "the job still waits")
		assert.ErrorIs(t, <-result, jobs.ErrCancelled)
	})
	runCancelling(t, "during the pause after a revocation", func(t *testing.T, s *cancelling) {
		r := &cancellation.Request{Store: s.store, Lock: identity("revoked"), Digest: "1", ID: "request"}
		require.NoError(t, r.Place(t.Context()))
		j := s.addWith("revoked", func(r *jobs.Request) { r.Digest, r.Redelivered = "1", true })

		assert.ErrorIs(t, s.awaitFor(j, time.Second), jobs.ErrCancelled)
	})
	runCancelling(t, "whichever of its further runs loses its lease", func(t *testing.T, s *cancelling) {
		j := s.redelivers("1")
		s.takes(j)
		s.operatorCancels(leaseclient.Ref{})

		s.forceReleases(j)

		assert.True(t, j.Cancelled())
	})
}

func TestJobThatIsNotRejectedGivesItsRequestBack(t *testing.T) {
	for name, leaves := range map[string]func(jobs.Job){
		"it is requeued":           jobs.Job.Requeuing,
		"its channel closes":       jobs.Job.Abandon,
		"its own answer has won":   jobs.Job.Done,
		"max_requeues gives it up": jobs.Job.GiveUp,
	} {
		runCancelling(t, name, func(t *testing.T, s *cancelling) {
			j, r := s.cancelsFirstRun()

			leaves(j)

			assert.False(t, j.Cancelled())
			assert.Equal(t, cancellation.Open, s.stateOf(r))
		})
	}
	runCancelling(t, "a job that is held back takes it again at its redelivery", func(t *testing.T, s *cancelling) {
		s.takes(s.delivers("0"))
		s.elsewhere("a")
		r := s.operatorCancels(leaseclient.Ref{})
		j := s.redelivers("1")
		require.ErrorIs(t, s.awaitFor(j, tick), jobs.ErrCancelled)

		j.Requeuing()
		j.Abandon()
		require.Equal(t, cancellation.Open, s.stateOf(r))

		assert.ErrorIs(t, s.awaitFor(s.redelivers("1"), tick), jobs.ErrCancelled)
	})
	runCancelling(t, "a staying job that is held back does not poll", func(t *testing.T, s *cancelling) {
		s.takes(s.delivers("0"))
		s.elsewhere("a")
		s.operatorCancels(leaseclient.Ref{})
		j := s.redelivers("1")
		j.Stay(jobs.Patience{Wanted: time.Minute, Unwanted: time.Minute})

		require.ErrorIs(t, s.awaitFor(j, 5*time.Second), jobs.ErrElsewhere)

		assert.Zero(t, s.polls.Load())
	})
	runCancelling(t, "it is requeued before the poll", func(t *testing.T, s *cancelling) {
		j := s.delivers("1")
		s.takes(j)
		r := s.operatorCancels(j.Ref())
		j.Requeuing()

		s.forceReleases(j)

		assert.False(t, j.Cancelled())
		assert.Equal(t, cancellation.Open, s.stateOf(r))
	})
}

func TestJobWaitsWhileAnotherDeliveryHasItsRequest(t *testing.T) {
	for name, c := range map[string]struct {
		other func(*cancellation.Assignment, context.Context) error
		want  error
	}{
		"that one is requeued": {(*cancellation.Assignment).GiveBack, jobs.ErrCancelled},
		"that one is rejected": {(*cancellation.Assignment).Complete, nil},
	} {
		runCancelling(t, name, func(t *testing.T, s *cancelling) {
			other := s.operatorCancels(leaseclient.Ref{}).NewAssignment()
			_, err := other.Take(t.Context())
			require.NoError(t, err)

			result := s.awaits(s.redelivers("1"))
			passes(2 * time.Second)
			require.Empty(t, result)
			assert.Equal(t, "an operator is cancelling this job, or an equal one", s.status("a").Detail)

			require.NoError(t, c.other(other, t.Context()))
			assert.ErrorIs(t, <-result, c.want)
		})
	}
}

func TestPollCostsLittleWhereNobodyCancels(t *testing.T) {
	runCancelling(t, "one read for a redelivery", func(t *testing.T, s *cancelling) {
		s.takes(s.redelivers("1"))

		assert.EqualValues(t, 1, s.polls.Load())
	})
	runCancelling(t, "one read for a rerun", func(t *testing.T, s *cancelling) {
		j := s.delivers("1")
		s.takes(j)

		j.Again()
		s.takes(j)

		assert.EqualValues(t, 1, s.polls.Load())
	})
	runCancelling(t, "one read a second for a job that is held back", func(t *testing.T, s *cancelling) {
		s.takes(s.delivers("0"))
		s.elsewhere("a")
		j := s.redelivers("1")

		for range 100 {
			require.ErrorIs(t, s.awaitFor(j, 100*time.Millisecond), jobs.ErrElsewhere)
		}

		assert.InDelta(t, 10, s.polls.Load(), 1)
	})
	runCancelling(t, "and no more if it goes back to its queue in between", func(t *testing.T, s *cancelling) {
		s.takes(s.delivers("0"))
		s.elsewhere("a")

		for range 100 {
			j := s.redelivers("1")
			require.ErrorIs(t, s.awaitFor(j, 100*time.Millisecond), jobs.ErrElsewhere)
			j.Requeuing()
			j.Abandon()
		}

		assert.InDelta(t, 10, s.polls.Load(), 1)
	})
	runCancelling(t, "a read that fails stops no job", func(t *testing.T, s *cancelling) {
		s.operatorCancels(leaseclient.Ref{})
		s.link.Strand()

		assert.LessOrEqual(t, s.takes(s.redelivers("1")), 2*time.Second+tick)
	})
}

func TestStatusNamesOnlyJobsThatCanBeCancelled(t *testing.T) {
	shares := func(r *jobs.Request) { r.Digest, r.Decision.Alone = "1", false }
	for name, c := range map[string]struct {
		given   func(*scripted)
		digest  string
		repeats bool
	}{
		"a first run":           {func(s *scripted) { s.takes(s.delivers("1")) }, "1", false},
		"a second run":          {func(s *scripted) { s.takes(s.redelivers("1")) }, "1", true},
		"between two runs":      {func(s *scripted) { s.redelivers("1") }, "1", true},
		"before its first run":  {func(s *scripted) { s.delivers("1") }, "", false},
		"under a shared lease":  {func(s *scripted) { s.takes(s.addWith("a", shares)) }, "", false},
		"under another's lease": {func(s *scripted) { s.untimed = true; s.takes(s.delivers("1")) }, "", false},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			c.given(s)

			assert.Equal(t, c.digest, s.status("a").Digest)
			assert.Equal(t, c.repeats, s.status("a").Repeats)
		})
	}
}
