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

func (s *scripted) receives(m message, redelivered bool) jobs.Job {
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

func (s *scripted) runs(m message, redelivered bool) jobs.Job {
	j := s.receives(m, redelivered)
	s.takes(j)
	return j
}

// requeues is the worker's requeue of one job.
func requeues(j jobs.Job) {
	j.RecordWorkerRequeue(true)
	j.Requeuing()
	j.Done()
}

// lastNote returns the latest note that the store has got since the last call.
func (s *scripted) lastNote() (note leaseclient.ReturnedJob) {
	for _, r := range s.reported() {
		for _, returned := range r.Returned {
			note = returned
		}
	}
	return note
}

func TestCountingOfARequeue(t *testing.T) {
	const counted, loud, neither = "both", "the alert", "neither"
	for name, c := range map[string]struct {
		ends func(*scripted, jobs.Job)
		want string
	}{
		"the job fails": {func(_ *scripted, j jobs.Job) { requeues(j) }, counted},
		"the policy denies a write": {func(s *scripted, j jobs.Job) {
			s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, LeaseID: j.Ref().LeaseID})
			requeues(j)
		}, counted},
		"a cancel comes late": {func(s *scripted, j jobs.Job) {
			requeues(j)
			passes(pendingTime)
			s.table.RecordConsumerCancel(1)
		}, counted},
		"another channel cancels and closes": {func(s *scripted, j jobs.Job) {
			requeues(j)
			s.table.RecordConsumerCancel(2)
			s.table.RecordChannelClose(2)
		}, counted},
		"a request is answered": {func(s *scripted, j jobs.Job) {
			s.table.Signs().Begin().End(outage.NoTrouble)
			passes(2 * time.Second)
			requeues(j)
		}, counted},
		"the frame covers several jobs": {func(_ *scripted, j jobs.Job) {
			j.RecordWorkerRequeue(false)
			j.Requeuing()
			j.Done()
		}, loud},
		"the channel closes": {func(s *scripted, j jobs.Job) { requeues(j); s.table.RecordChannelClose(1) }, loud},
		"CouchDB fails on a write": {func(s *scripted, j jobs.Job) {
			s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.ServerFailed, LeaseID: j.Ref().LeaseID})
			requeues(j)
		}, loud},
		"a request is still open": {func(s *scripted, j jobs.Job) {
			s.table.Signs().Begin()
			passes(time.Second)
			requeues(j)
		}, loud},
		"an open request is answered before the decision": {func(s *scripted, j jobs.Job) {
			abandoned := s.table.Signs().Begin()
			passes(time.Second)
			requeues(j)
			abandoned.Answered()
			abandoned.End(outage.NoTrouble)
		}, loud},
		"a cancel follows": {func(s *scripted, j jobs.Job) {
			requeues(j)
			passes(150 * time.Millisecond)
			s.table.RecordConsumerCancel(1)
		}, neither},
		"the sidecar requeues the job": {func(_ *scripted, j jobs.Job) { j.Requeuing(); j.Done() }, neither},
		"the lease was lost":           {func(s *scripted, j jobs.Job) { s.elsewhere("a"); requeues(j) }, neither},
		"the lease turns out lost":     {func(s *scripted, j jobs.Job) { requeues(j); s.elsewhere("a") }, neither},
		"a write before the requeue is refused": {func(_ *scripted, j jobs.Job) {
			j.RecordWorkerRequeue(true)
			j.Requeuing()
			j.MarkForRerun(jobs.WriteRefused)
			j.Done()
		}, neither},
		"CouchDB is down, and the job reports that": {func(s *scripted, j jobs.Job) {
			s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.ServerDown, LeaseID: j.Ref().LeaseID})
			s.table.WriteAccepted(func() jobs.AcceptedWrite {
				return jobs.AcceptedWrite{Targets: []leaseclient.Identity{identity("a")}}
			})
			requeues(j)
		}, neither},
		"the lease store is slow": {func(s *scripted, j jobs.Job) {
			require.NoError(s.t, s.table.AwaitStore(s.t.Context(), func(context.Context) error {
				passes(outage.SlowCall)
				return nil
			}))
			requeues(j)
		}, neither},
		"a write waits":      {func(s *scripted, j jobs.Job) { s.table.WaitsFor("RabbitMQ"); requeues(j) }, neither},
		"a write has waited": {func(s *scripted, j jobs.Job) { s.table.WaitsFor("RabbitMQ")(); requeues(j) }, neither},
		"the sidecar stalls": {func(s *scripted, j jobs.Job) { s.clock.Leap(2 * time.Second); requeues(j) }, neither},
		"the sidecar stops":  {func(s *scripted, j jobs.Job) { requeues(j); s.table.RecordShutdown() }, neither},
		"the sidecar is passive": {func(s *scripted, j jobs.Job) {
			s.set(func() { s.passive = true })
			requeues(j)
		}, neither},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			s.table.Signs().Note(outage.Down) // an earlier outage excuses nothing
			passes(5 * time.Second)
			j := s.runs(message{id: "1", fingerprint: "f", maxRequeues: 1}, false)

			c.ends(s, j)
			passes(pendingTime)

			note, failing := s.lastNote(), s.table.FailingJobs(1)
			require.Equal(t, "1", note.Digest, "the job keeps its place")
			assert.Equal(t, c.want == counted, note.Requeues.Count == 1, "max_requeues counts")
			assert.Equal(t, c.want != neither, len(failing) == 1, "the alert counts")
			for _, f := range failing {
				assert.Equal(t, c.want == counted, f.Countable)
			}
		})
	}
}

func TestPendingRequeueKeepsItsLeaseOnlyUnderALimit(t *testing.T) {
	runScripted(t, "without a limit", byIdentity, func(t *testing.T, s *scripted) {
		j := s.runs(message{id: "1"}, false)

		requeues(j)

		assert.Equal(t, "1", s.lastNote().Digest)
		assert.Zero(t, s.takes(s.receives(message{id: "1"}, true)), "the wait of the next run")
	})
	runScripted(t, "with a limit", byIdentity, func(t *testing.T, s *scripted) {
		j := s.runs(message{id: "1", fingerprint: "f", maxRequeues: 1}, false)
		lease := j.Lost()

		requeues(j)
		passes(150 * time.Millisecond)

		assert.Empty(t, s.lastNote().Digest)
		assert.False(t, isClosed(lease), "the lease is released")
		passes(pendingTime)
		assert.Equal(t, 1, s.lastNote().Requeues.Count)
		assert.True(t, isClosed(lease), "the lease is released")
	})
	runScripted(t, "until the table closes", byIdentity, func(t *testing.T, s *scripted) {
		requeues(s.runs(message{id: "1", fingerprint: "f", maxRequeues: 1}, false))

		s.crash()

		note := s.lastNote()
		assert.Equal(t, "1", note.Digest)
		assert.Zero(t, note.Requeues.Count)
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

func (s *scripted) failsTimes(m message, times int) {
	for n := range times {
		requeues(s.runs(m, n > 0))
	}
	passes(pendingTime + time.Second)
}

func TestTenRequeuesInARowRaiseAnAlert(t *testing.T) {
	failing := func(s *scripted) int { return len(s.table.FailingJobs(alerts.FailingRequeues)) }
	runScripted(t, "until the job succeeds", byIdentity, func(t *testing.T, s *scripted) {
		m := message{id: "1"}
		s.failsTimes(m, 9)
		require.Zero(t, failing(s))

		j := s.runs(m, true)
		s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, LeaseID: j.Ref().LeaseID, Cause: "policy_denied"})
		requeues(j)
		passes(pendingTime + time.Second)

		lines := s.logs.FilterMessageSnippet("keeps failing").All()
		require.Len(t, lines, 1)
		assert.Subset(t, lines[0].ContextMap(), map[string]string{
			"alert": "job_failing", "target_id": "a", "queue": "jobs", "message_id": "1", "why": "policy_denied",
		})
		j = s.runs(m, true)
		passes(50 * time.Second)
		assert.Equal(t, 1, failing(s), "during a long run")
		j.Acknowledging()
		j.Done()
		assert.Zero(t, failing(s))
	})
	runScripted(t, "also if the next run succeeds at once", byIdentity, func(t *testing.T, s *scripted) {
		m := message{id: "1"}
		for n := range 10 {
			requeues(s.runs(m, n > 0))
		}
		j := s.runs(m, true)
		j.Acknowledging()
		j.Done()
		passes(pendingTime + time.Second)

		assert.Equal(t, 1, s.logs.FilterMessageSnippet("keeps failing").Len())
		assert.Zero(t, failing(s))
	})
	runScripted(t, "but not those of equal jobs that succeed elsewhere", byIdentity, func(t *testing.T, s *scripted) {
		for range 6 {
			s.failsTimes(message{id: "1"}, 2)
		}

		assert.Zero(t, s.logs.FilterMessageSnippet("keeps failing").Len())
	})
	runScripted(t, "also for a job without a lease", byIdentity, func(t *testing.T, s *scripted) {
		j := jobs.PlainJob{Key: alerts.JobKey{Digest: "1"}, Began: time.Now()}
		for range 9 {
			s.table.PlainRequeued(j)
		}
		passes(pendingTime)
		require.Equal(t, 1, failing(s), "the first delivery has come back, too")

		s.table.PlainEnded(j)

		assert.Zero(t, failing(s))
	})
}

func TestJobAboveItsLimitIsGivenUp(t *testing.T) {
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
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			all := s.keepsRecords()
			s.set(func() { s.notes["1"] = leaseclient.ReturnedJob{Digest: "1", Since: s.start, Requeues: earlier} })
			j := s.receives(c.message, c.redelivered)

			err := s.awaitFor(j, time.Second)

			if !c.givenUp {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, jobs.ErrGivenUp)
			j.GiveUp()
			assert.Zero(t, s.grants("a"))
			assert.Empty(t, s.lastNote().Digest, "later jobs wait for no note")
			assert.Equal(t, []string{jobs.AlertJobGivenUp}, s.alerts)
			require.Equal(t, "rejected given_up 1", all.String())
			assert.Contains(t, (*all)[0].Refusal, "3 runs")
			assert.Equal(t, earlier.Error, (*all)[0].Error)
			s.takes(s.delivers("2"))
		})
	}
}

func TestErrorOfARunTravelsWithItsCount(t *testing.T) {
	for name, reportsFirst := range map[string]bool{"before the requeue": true, "after the requeue": false} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			j := s.runs(message{"1", "f", 5}, false)
			report := jobs.ErrorReport{LeaseID: j.Ref().LeaseID, Error: jobs.WorkerError{Text: "KeyError"}}
			s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, LeaseID: report.LeaseID, Cause: "policy_denied"})

			if reportsFirst {
				s.table.NoteError(report)
			}
			requeues(j)
			if !reportsFirst {
				s.table.NoteError(report)
			}
			passes(pendingTime)

			assert.Equal(t, "KeyError; policy_denied", s.lastNote().Requeues.Error)
			assert.Equal(t, "KeyError; policy_denied", s.table.FailingJobs(1)[0].Error)
		})
	}
}

func TestCountSurvivesTheSidecarsOwnRequeue(t *testing.T) {
	runScripted(t, "of a waiting job", byIdentity, func(t *testing.T, s *scripted) {
		earlier := leaseclient.Requeues{Fingerprint: "f", Count: 2, Error: "policy_denied"}
		s.set(func() { s.notes["1"] = leaseclient.ReturnedJob{Digest: "1", Since: s.start, Requeues: earlier} })
		j := s.receives(message{"1", "f", 5}, true)
		passes(tick)

		j.Requeuing()
		j.Abandon()

		assert.Equal(t, earlier, s.lastNote().Requeues)
	})
}

func TestJobWhoseNoteComesLateIsNotHandedOut(t *testing.T) {
	runScripted(t, "although it has its lease", byIdentity, func(t *testing.T, s *scripted) {
		j := s.receives(message{"1", "f", 1}, true)
		passes(2 * tick)
		require.NoError(t, s.awaitFor(j, time.Second))
		earlier := leaseclient.Requeues{Fingerprint: "f", Count: 2}
		s.set(func() { s.notes["1"] = leaseclient.ReturnedJob{Digest: "1", Since: s.start, Requeues: earlier} })
		passes(time.Second)

		assert.False(t, j.HandOut())
		assert.ErrorIs(t, s.awaitFor(j, time.Second), jobs.ErrGivenUp)
	})
}
