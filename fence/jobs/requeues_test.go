package jobs_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/fence/jobs/outage"
	"github.com/starintel/fencerider/leaseclient"
)

// pendingTime is enough for the decision on a requeue.
const pendingTime = 200*time.Millisecond + tick

// message is a job of the target "a" on the channel 1.
type message struct {
	id, fingerprint string
	maxRequeues     int
}

func (s *scriptedSidecar) receives(m message, redelivered bool) jobs.Job {
	return s.addWith("a", func(r *jobs.Request) {
		r.Queue = "jobs"
		r.MessageID = m.id
		r.Digest = m.id
		r.Fingerprint = m.fingerprint
		r.Redelivered = redelivered
		r.Channel = 1
		r.Decision.MaxRequeues = m.maxRequeues
	})
}

func (s *scriptedSidecar) runs(m message, redelivered bool) jobs.Job {
	j := s.receives(m, redelivered)
	s.timeToLease(j)
	return j
}

// requeues is the worker's requeue of one job.
func requeues(j jobs.Job) {
	j.RecordWorkerRequeue(true)
	j.RecordRequeue()
	j.Complete()
}

// lastMarker returns the latest note that the store has got since the last call.
func (s *scriptedSidecar) lastMarker() (marker leaseclient.ReturnedJob) {
	for _, r := range s.reported() {
		for _, returned := range r.Returned {
			marker = returned
		}
	}
	return marker
}

func TestCountingOfARequeue(t *testing.T) {
	const counted, loud, neither = "both", "the alert", "neither"
	for name, c := range map[string]struct {
		ends func(*scriptedSidecar, jobs.Job)
		want string
	}{
		"the job fails": {func(_ *scriptedSidecar, j jobs.Job) { requeues(j) }, counted},
		"the policy denies a write": {func(s *scriptedSidecar, j jobs.Job) {
			s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, LeaseID: j.Ref().LeaseID})
			requeues(j)
		}, counted},
		"a cancel comes late": {func(s *scriptedSidecar, j jobs.Job) {
			requeues(j)
			advanceTime(pendingTime)
			s.table.RecordConsumerCancel(1)
		}, counted},
		"another channel cancels and closes": {func(s *scriptedSidecar, j jobs.Job) {
			requeues(j)
			s.table.RecordConsumerCancel(2)
			s.table.RecordChannelClose(2)
		}, counted},
		"a request is answered": {func(s *scriptedSidecar, j jobs.Job) {
			s.table.Health().BeginRequest().End(outage.Healthy)
			advanceTime(2 * time.Second)
			requeues(j)
		}, counted},
		"the frame covers several jobs": {func(_ *scriptedSidecar, j jobs.Job) {
			j.RecordWorkerRequeue(false)
			j.RecordRequeue()
			j.Complete()
		}, loud},
		"the channel closes": {func(s *scriptedSidecar, j jobs.Job) { requeues(j); s.table.RecordChannelClose(1) }, loud},
		"CouchDB fails on a write": {func(s *scriptedSidecar, j jobs.Job) {
			s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.ServerFailed, LeaseID: j.Ref().LeaseID})
			requeues(j)
		}, loud},
		"a request is still open": {func(s *scriptedSidecar, j jobs.Job) {
			s.table.Health().BeginRequest()
			advanceTime(time.Second)
			requeues(j)
		}, loud},
		"an open request is answered before the decision": {func(s *scriptedSidecar, j jobs.Job) {
			abandoned := s.table.Health().BeginRequest()
			advanceTime(time.Second)
			requeues(j)
			abandoned.RecordResponse()
			abandoned.End(outage.Healthy)
		}, loud},
		"a cancel follows": {func(s *scriptedSidecar, j jobs.Job) {
			requeues(j)
			advanceTime(150 * time.Millisecond)
			s.table.RecordConsumerCancel(1)
		}, neither},
		"the sidecar requeues the job": {func(_ *scriptedSidecar, j jobs.Job) { j.RecordRequeue(); j.Complete() }, neither},
		"the lease was lost":           {func(s *scriptedSidecar, j jobs.Job) { s.grantElsewhere("a"); requeues(j) }, neither},
		"the lease turns out lost":     {func(s *scriptedSidecar, j jobs.Job) { requeues(j); s.grantElsewhere("a") }, neither},
		"a write before the requeue is refused": {func(_ *scriptedSidecar, j jobs.Job) {
			j.RecordWorkerRequeue(true)
			j.RecordRequeue()
			j.MarkForRetry(jobs.WriteRefused)
			j.Complete()
		}, neither},
		"CouchDB is down, and the job reports that": {func(s *scriptedSidecar, j jobs.Job) {
			s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.ServerDown, LeaseID: j.Ref().LeaseID})
			s.table.WriteAccepted(func() jobs.AcceptedWrite {
				return jobs.AcceptedWrite{JobKeys: []leaseclient.Identity{identity("a")}}
			})
			requeues(j)
		}, neither},
		"the lease store is slow": {func(s *scriptedSidecar, j jobs.Job) {
			require.NoError(s.t, s.table.AwaitStore(s.t.Context(), func(context.Context) error {
				advanceTime(outage.SlowCall)
				return nil
			}))
			requeues(j)
		}, neither},
		"a write waits":      {func(s *scriptedSidecar, j jobs.Job) { s.table.RecordServerWait("RabbitMQ"); requeues(j) }, neither},
		"a write has waited": {func(s *scriptedSidecar, j jobs.Job) { s.table.RecordServerWait("RabbitMQ")(); requeues(j) }, neither},
		"the sidecar stalls": {func(s *scriptedSidecar, j jobs.Job) { s.clock.Suspend(2 * time.Second); requeues(j) }, neither},
		"the sidecar stops":  {func(s *scriptedSidecar, j jobs.Job) { requeues(j); s.table.RecordShutdown() }, neither},
		"the sidecar is passive": {func(s *scriptedSidecar, j jobs.Job) {
			s.set(func() { s.passive = true })
			requeues(j)
		}, neither},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			s.table.Health().Record(outage.Down) // an earlier outage excuses nothing
			advanceTime(5 * time.Second)
			j := s.runs(message{id: "1", fingerprint: "f", maxRequeues: 1}, false)

			c.ends(s, j)
			advanceTime(pendingTime)

			marker, failing := s.lastMarker(), s.table.FailingJobs(1)
			require.Equal(t, "1", marker.Digest, "the job keeps its place")
			assert.Equal(t, c.want == counted, marker.Requeues.Count == 1, "max_requeues counts")
			assert.Equal(t, c.want != neither, len(failing) == 1, "the alert counts")
			for _, f := range failing {
				assert.Equal(t, c.want == counted, f.Countable)
			}
		})
	}
}

func TestPendingRequeueKeepsItsLeaseOnlyUnderALimit(t *testing.T) {
	runScripted(t, "without a limit", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := s.runs(message{id: "1"}, false)

		requeues(j)

		assert.Equal(t, "1", s.lastMarker().Digest)
		assert.Zero(t, s.timeToLease(s.receives(message{id: "1"}, true)), "the wait of the next run")
	})
	runScripted(t, "with a limit", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := s.runs(message{id: "1", fingerprint: "f", maxRequeues: 1}, false)
		lease := j.Lost()

		requeues(j)
		advanceTime(150 * time.Millisecond)

		assert.Empty(t, s.lastMarker().Digest)
		assert.False(t, isClosed(lease), "the lease is released")
		advanceTime(pendingTime)
		assert.Equal(t, 1, s.lastMarker().Requeues.Count)
		assert.True(t, isClosed(lease), "the lease is released")
	})
	runScripted(t, "until the table closes", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		requeues(s.runs(message{id: "1", fingerprint: "f", maxRequeues: 1}, false))

		s.crash()

		marker := s.lastMarker()
		assert.Equal(t, "1", marker.Digest)
		assert.Zero(t, marker.Requeues.Count)
	})
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func (s *scriptedSidecar) failsTimes(m message, times int) {
	for n := range times {
		requeues(s.runs(m, n > 0))
	}
	advanceTime(pendingTime + time.Second)
}

func TestTenRequeuesInARowRaiseAnAlert(t *testing.T) {
	failing := func(s *scriptedSidecar) int { return len(s.table.FailingJobs(alerts.FailingRequeues)) }
	runScripted(t, "until the job succeeds", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		m := message{id: "1"}
		s.failsTimes(m, 9)
		require.Zero(t, failing(s))

		j := s.runs(m, true)
		s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, LeaseID: j.Ref().LeaseID, Cause: "policy_denied"})
		requeues(j)
		advanceTime(pendingTime + time.Second)

		lines := s.logs.FilterMessageSnippet("keeps failing").All()
		require.Len(t, lines, 1)
		assert.Subset(t, lines[0].ContextMap(), map[string]string{
			"alert": "job_failing", "target_id": "a", "queue": "jobs", "message_id": "1", "why": "policy_denied",
		})
		j = s.runs(m, true)
		advanceTime(50 * time.Second)
		assert.Equal(t, 1, failing(s), "during a long run")
		j.RecordAck()
		j.Complete()
		assert.Zero(t, failing(s))
	})
	runScripted(t, "also if the next run succeeds at once", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		m := message{id: "1"}
		for n := range 10 {
			requeues(s.runs(m, n > 0))
		}
		j := s.runs(m, true)
		j.RecordAck()
		j.Complete()
		advanceTime(pendingTime + time.Second)

		assert.Equal(t, 1, s.logs.FilterMessageSnippet("keeps failing").Len())
		assert.Zero(t, failing(s))
	})
	runScripted(t, "but not those of equal jobs that succeed elsewhere", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		for range 6 {
			s.failsTimes(message{id: "1"}, 2)
		}

		assert.Zero(t, s.logs.FilterMessageSnippet("keeps failing").Len())
	})
	runScripted(t, "also for a job without a lease", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := jobs.UnfencedJob{Key: alerts.JobKey{Digest: "1"}, Began: time.Now()}
		for range 9 {
			s.table.RecordUnfencedRequeue(j)
		}
		advanceTime(pendingTime)
		require.Equal(t, 1, failing(s), "the first delivery has come back, too")

		s.table.RecordUnfencedEnd(j)

		assert.Zero(t, failing(s))
	})
}

func TestJobAboveMaxRequeuesIsRejected(t *testing.T) {
	earlier := leaseclient.Requeues{Fingerprint: "f", Count: 3, Error: "policy_denied"}
	for name, c := range map[string]struct {
		message     message
		redelivered bool
		givenUp     bool
	}{
		"above the limit":          {message{"1", "f", 2}, true, true},
		"at the limit":             {message{"1", "f", 3}, true, false},
		"under a rule without one": {message{"1", "", 0}, true, false},
		"another correlation id":   {message{"1", "e", 2}, true, false},
		"sent again":               {message{"1", "f", 2}, false, false},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			all := s.keepsRecords()
			s.set(func() { s.notes["1"] = leaseclient.ReturnedJob{Digest: "1", Since: s.start, Requeues: earlier} })
			j := s.receives(c.message, c.redelivered)

			err := s.awaitFor(j, time.Second)

			if !c.givenUp {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, jobs.ErrMaxRequeues)
			j.RejectForMaxRequeues()
			assert.Zero(t, s.grants("a"))
			assert.Empty(t, s.lastMarker().Digest, "later jobs wait for no note")
			assert.Equal(t, []string{jobs.AlertJobGivenUp}, s.alerts)
			require.Equal(t, "rejected given_up 1", all.String())
			assert.Contains(t, (*all)[0].Refusal, "3 times")
			assert.Equal(t, earlier.Error, (*all)[0].Error)
			s.timeToLease(s.delivers("2"))
		})
	}
}

func TestErrorOfAnAttemptTravelsWithItsCount(t *testing.T) {
	for name, reportsFirst := range map[string]bool{"before the requeue": true, "after the requeue": false} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			j := s.runs(message{"1", "f", 5}, false)
			report := jobs.ErrorReport{LeaseID: j.Ref().LeaseID, Error: jobs.WorkerError{Text: "KeyError"}}
			s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, LeaseID: report.LeaseID, Cause: "policy_denied"})

			if reportsFirst {
				s.table.RecordError(report)
			}
			requeues(j)
			if !reportsFirst {
				s.table.RecordError(report)
			}
			advanceTime(pendingTime)

			assert.Equal(t, "KeyError; policy_denied", s.lastMarker().Requeues.Error)
			assert.Equal(t, "KeyError; policy_denied", s.table.FailingJobs(1)[0].Error)
		})
	}
}

func TestCountSurvivesTheSidecarsOwnRequeue(t *testing.T) {
	runScripted(t, "of a waiting job", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		earlier := leaseclient.Requeues{Fingerprint: "f", Count: 2, Error: "policy_denied"}
		s.set(func() { s.notes["1"] = leaseclient.ReturnedJob{Digest: "1", Since: s.start, Requeues: earlier} })
		j := s.receives(message{"1", "f", 5}, true)
		advanceTime(tick)

		j.RecordRequeue()
		j.Abandon()

		assert.Equal(t, earlier, s.lastMarker().Requeues)
	})
}

func TestJobWhoseMarkerArrivesLateIsNotDelivered(t *testing.T) {
	runScripted(t, "although it has its lease", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := s.receives(message{"1", "f", 1}, true)
		advanceTime(2 * tick)
		require.NoError(t, s.awaitFor(j, time.Second))
		earlier := leaseclient.Requeues{Fingerprint: "f", Count: 2}
		s.set(func() { s.notes["1"] = leaseclient.ReturnedJob{Digest: "1", Since: s.start, Requeues: earlier} })
		advanceTime(time.Second)

		assert.False(t, j.Deliver())
		assert.ErrorIs(t, s.awaitFor(j, time.Second), jobs.ErrMaxRequeues)
	})
}
