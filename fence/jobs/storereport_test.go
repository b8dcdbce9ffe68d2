package jobs_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// delivers records a job of the target "a" that takes turns.
func (s *scriptedSidecar) delivers(digest string) jobs.Job {
	return s.addWith("a", func(r *jobs.Request) { r.Digest = digest })
}

func (s *scriptedSidecar) redelivers(digest string) jobs.Job {
	return s.addWith("a", func(r *jobs.Request) { r.Digest, r.Redelivered = digest, true })
}

// storeMarker has the store know that a job was first delivered some time before the test.
func (s *scriptedSidecar) storeMarker(digest string, ago time.Duration, fresh bool, overruns int) {
	s.set(func() {
		s.notes[digest] = leaseclient.ReturnedJob{Digest: digest, Since: s.start.Add(-ago), Fresh: fresh, Overruns: overruns}
	})
}

// positionOf returns the time that decides the order of a job, counted from the start of the test.
func (s *scriptedSidecar) positionOf(j jobs.Job) time.Duration {
	advanceTime(0)
	since, _ := j.Position()
	return since.Sub(s.start)
}

func TestOldestWaitingJobIsReported(t *testing.T) {
	runScripted(t, "after each change and once a second", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		first := s.delivers("1")
		advanceTime(time.Second + tick)
		s.requireEvents("a job that is not awaited at once", "50ms: waits since 0s", "1.05s: waits since 0s")
		second := s.delivers("2")
		s.requireEvents("a later job changes nothing")
		s.timeToLease(first)
		assert.Equal(t, &leaseclient.Turn{Waiter: "waiter", Since: s.start}, s.asked.Position, "the turn of the acquisition")
		s.requireEvents("the second job is the oldest", "1.05s: waits since 1.05s")
		second.Abandon()
		advanceTime(time.Second)
		s.requireEvents("no job waits", "1.05s: no place")
	})
	runScripted(t, "at once behind a job at the worker, but not behind a lost one", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.deliver("a").Abandon()
		s.timeToLease(s.delivers("1"))
		s.requireEvents("the job gets its lease at once")
		s.delivers("2")
		s.requireEvents("the next job waits", "0s: waits since 0s")
	})
	runScripted(t, "not within its first tick", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.add("b")
		advanceTime(tick / 2)
		s.delivers("1")
		advanceTime(2 * tick)
		s.requireEvents("the job may still get its lease at once", "100ms: waits since 25ms")
	})
	runScripted(t, "when its lease is slow to come", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.acquiring = func() { advanceTime(250 * time.Millisecond) }
		s.timeToLease(s.delivers("1"))
		assert.Equal(t, "250ms: waits since 0s", s.reportLines()[0], "the first report")
	})
	runScripted(t, "when its lease has lapsed", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := s.delivers("1")
		s.timeToLease(j)
		s.ReleaseOnTimeout(j.Ref().LeaseID)
		s.table.RecordExpiryInOutage(j.Ref())
		s.requireEvents("the job runs again", "0s: waits since 0s")
		advanceTime(tick)
		j.Abandon()
		s.requireEvents("its channel has ended", "50ms: no place")
	})
	runScripted(t, "not without a digest or a permission", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.addWith("b", func(r *jobs.Request) { r.Digest, r.MayUse = "1", onlyKey("c") })
		j := s.redelivers("")
		advanceTime(time.Second)
		s.timeToLease(j)
		j.RecordRequeue()
		s.requireEvents("neither job has a place")
		assert.Nil(t, s.asked.Position, "the job takes a turn")
	})
	runScripted(t, "not where the store keeps no turns", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.opts.Order = nil
		s.crash()
		assert.Zero(t, s.timeToLease(s.redelivers("1")), "the job waits for a note")
		assert.Nil(t, s.asked.Position, "the job takes a turn")
	})
}

func TestEarlierJobKeepsLaterOnesWaitingOnlyWhileItIsStillToStart(t *testing.T) {
	for name, c := range map[string]struct {
		earlier func(*scriptedSidecar)
		later   string
		waits   bool
	}{
		"it has a place":              {func(s *scriptedSidecar) { s.delivers("1") }, "2", true},
		"it has none":                 {func(s *scriptedSidecar) { s.delivers("") }, "2", false},
		"the later job is a stream's": {func(s *scriptedSidecar) { s.delivers("1") }, "", false},
		"it is on its way back":       {func(s *scriptedSidecar) { s.delivers("1").RecordRequeue() }, "2", false},
		"it is younger": {func(s *scriptedSidecar) {
			s.addWith("a", func(r *jobs.Request) { r.Digest, r.Since = "1", s.start.Add(1) })
		}, "2", false},
		"its lease has lapsed": {func(s *scriptedSidecar) {
			s.rule = policy.SendsLeaseID
			j := s.delivers("1")
			s.timeToLease(j)
			s.ReleaseOnTimeout(j.Ref().LeaseID)
			s.table.RecordExpiryInOutage(j.Ref())
		}, "2", true},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			c.earlier(s)
			assert.Equal(t, c.waits, s.awaitFor(s.delivers(c.later), tick) != nil, "the later job waits")
		})
	}
	runScripted(t, "it goes back while the later one waits", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		earlier := s.delivers("1")
		later := s.awaits(s.delivers("2"))
		earlier.RecordRequeue()
		advanceTime(0)
		assert.Len(t, later, 1, "the later job follows at once")
	})
}

func TestJobWaitsForASecondAfterAnOutage(t *testing.T) {
	runScripted(t, "a report has failed", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.outage = errOutage
		j := s.delivers("1")
		advanceTime(tick)
		assert.ErrorIs(t, s.awaitFor(j, time.Minute), errOutage, "the wait ends with the next failure")
		s.requireEvents("the report is repeated soon", "50ms: waits since 0s", "250ms: waits since 0s")
		s.set(func() { s.outage = nil })
		assert.Error(t, s.awaitFor(j, tick), "the wait ends with its context")
		assert.Zero(t, s.timeToLease(s.add("b")), "the wait of another target")
		s.timeToLease(j)
		assert.Equal(t, 1450*time.Millisecond, time.Since(s.start), "a second after the next answer")
	})
	for slow, start := range map[time.Duration]time.Duration{499: 549, 500: 1550} {
		runScripted(t, fmt.Sprint("a report takes ", int(slow), " ms"), byIdentity, func(t *testing.T, s *scriptedSidecar) {
			s.slow = slow * time.Millisecond
			j := s.delivers("1")
			advanceTime(tick)
			s.set(func() { s.slow = 0 })
			advanceTime(slow * time.Millisecond)
			s.timeToLease(j)
			assert.Equal(t, start*time.Millisecond, time.Since(s.start), "the start of the job")
		})
	}
	runScripted(t, "the outage shows while the lease is acquired", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.outage, s.acquiring = errOutage, func() { advanceTime(250 * time.Millisecond) }
		assert.ErrorIs(t, s.awaitFor(s.delivers("1"), time.Minute), errOutage, "an earlier job may be hidden")
		assert.False(t, s.accepts("a", "", false), "the lease is held")
	})
}

func TestRequeuedJobLeavesOneMarker(t *testing.T) {
	for name, c := range map[string]struct {
		job  func(*scriptedSidecar) jobs.Job
		note string
	}{
		"no worker has had it":   {func(s *scriptedSidecar) jobs.Job { return s.delivers("1") }, "1 of 0s fresh"},
		"this worker has had it": {func(s *scriptedSidecar) jobs.Job { j := s.delivers("1"); s.timeToLease(j); return j }, "1 of 0s"},
		"a worker may have":      {func(s *scriptedSidecar) jobs.Job { return s.redelivers("1") }, "1 of 0s"},
		"it has only been passed": {func(s *scriptedSidecar) jobs.Job {
			s.storeMarker("1", time.Hour, true, 2)
			return s.redelivers("1")
		}, "1 of -1h0m0s fresh with 2 overruns"},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			j := c.job(s)
			s.reportLines()
			j.RecordRequeue()
			j.RecordRequeue()
			s.requireEvents("the note", "0s: no place, returns "+c.note)
		})
	}
	runScripted(t, "none after its end", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := s.delivers("1")
		j.Abandon()
		j.RecordRequeue()
		s.requireEvents("the job has ended")
	})
	runScripted(t, "the earlier one, when it leaves during the claim", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.slow = tick
		s.storeMarker("1", time.Hour, true, 0)
		j := s.redelivers("1")
		s.reportLines()
		j.RecordRequeue()
		advanceTime(tick)
		s.requireEvents("the claimed note goes back", "50ms: no place, returns 1 of -1h0m0s fresh")
	})
	runScripted(t, "a report is bounded", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.slow = tick
		s.delivers("first").RecordRequeue()
		s.reportLines()
		for n := range leaseclient.MaxTurns + 1 {
			s.delivers(fmt.Sprint(n)).RecordRequeue()
			s.redelivers(fmt.Sprint(n))
		}
		advanceTime(tick)
		next := s.reported()[0]
		assert.Len(t, next.Returned, leaseclient.MaxTurns, "the notes")
		assert.Len(t, next.Claims, leaseclient.MaxTurns, "the claims")
	})
}

func TestRedeliveredJobClaimsItsMarker(t *testing.T) {
	runScripted(t, "before any job of its target starts", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.slow = 100 * time.Millisecond
		s.storeMarker("1", time.Hour, false, 0)
		later, j := s.delivers("2"), s.redelivers("1")
		result := s.awaits(later)
		assert.Equal(t, s.slow, s.timeToLease(j), "the wait for the answer")
		assert.Equal(t, -time.Hour, s.positionOf(j), "the place of the first delivery")
		assert.Empty(t, result, "the later job has a lease")
	})
	runScripted(t, "which the store then has as the sidecar's place", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.storeMarker("1", time.Hour, false, 0)
		s.storeMarker("2", 2*time.Hour, false, 0)
		s.storeMarker("3", -time.Hour, false, 0)
		s.redelivers("1")
		s.requireEvents("the first claim", "0s: no place, claims 1")
		s.redelivers("2")
		s.requireEvents("the claim of an earlier job", "0s: waits since -1h0m0s, claims 2")
		assert.Zero(t, s.positionOf(s.redelivers("3")), "a note makes no job younger")
		s.requireEvents("the claim of a later job", "0s: waits since -2h0m0s, claims 3")
	})
	runScripted(t, "for three seconds, since the note may be on its way", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.redelivers("1")
		advanceTime(2850 * time.Millisecond)
		assert.Equal(t, []string{"0s: no place, claims 1", "50ms: waits since 0s, claims 1", "250ms: waits since 0s, claims 1"},
			s.reportLines()[:3], "the first claims")
		advanceTime(2 * time.Second)
		s.requireEvents("no claims afterwards", "3.05s: waits since 0s", "4.05s: waits since 0s")
	})
	runScripted(t, "and earlier jobs without a note stay ahead of it", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.storeMarker("noted", time.Minute, false, 0)
		s.storeMarker("claims", time.Hour, false, 0)
		s.slow = tick
		ran := s.redelivers("ran")
		s.timeToLease(ran)
		old := s.addWith("a", func(r *jobs.Request) { r.Digest, r.Redelivered, r.Since = "old", true, s.start.Add(-2*time.Hour) })
		all := []jobs.Job{ran, old, s.redelivers("1"), s.redelivers("2"), s.delivers("new")}
		all = append(all, s.redelivers("claims"), s.redelivers("noted"), s.redelivers("behind"))
		advanceTime(2 * tick)
		var places []time.Duration
		for _, j := range all {
			places = append(places, s.positionOf(j))
		}
		assert.Equal(t, []time.Duration{0, -2 * time.Hour, -time.Hour - 3, -time.Hour - 2, tick, -time.Hour, -time.Minute, tick}, places,
			"only the jobs 1 and 2 move with it")
	})
}

func TestLeaseIsRetainedUntilItsJobIsReported(t *testing.T) {
	runScripted(t, "a job that runs again", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := s.delivers("1")
		s.timeToLease(j)
		s.set(func() { s.outage = errOutage })
		j.ScheduleRetry()
		advanceTime(tick)
		assert.True(t, s.accepts("a", "", false), "the lease during the outage")
		s.set(func() { s.outage = nil })
		advanceTime(200 * time.Millisecond)
		assert.False(t, s.accepts("a", "", false), "the lease after the report")
	})
	runScripted(t, "also a job without a place", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.deliver("a").ScheduleRetry()
		advanceTime(0)
		assert.False(t, s.accepts("a", "", false), "the lease after the report")
	})
	runScripted(t, "a job out of time, for at most a second", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.outage = errOutage
		s.timeToLease(s.delivers("1"))
		advanceTime(hold)
		s.requireEvents("the overrun", "1m0s: no place, returns 1 of 0s with 1 overruns")
		advanceTime(time.Second - tick)
		assert.Contains(t, s.status("a").Detail, "the job exceeded its timeout of 1m0s", "the status")
		assert.True(t, s.accepts("a", "", false), "the lease within the second")
		advanceTime(tick)
		assert.False(t, s.accepts("a", "", false), "the lease afterwards")
	})
}

func TestKeyWithoutJobsIsForgotten(t *testing.T) {
	// The note and the release of the lease take one slow report each.
	requeueSlowly := func(s *scriptedSidecar, j jobs.Job) {
		s.slow = time.Second + 1
		j.RecordRequeue()
		synctest.Wait()
		j.Complete()
	}
	for name, c := range map[string]struct {
		end  func(*scriptedSidecar, jobs.Job)
		kept time.Duration
	}{
		"after a second":             {func(_ *scriptedSidecar, j jobs.Job) { j.Complete() }, time.Second},
		"after its next run was due": {func(s *scriptedSidecar, j jobs.Job) { j.ScheduleRetry(); j.Abandon() }, time.Second + time.Minute},
		"after its last note":        {requeueSlowly, 2 * time.Second},
		"after failed reports":       {func(s *scriptedSidecar, j jobs.Job) { s.outage = errOutage; j.RecordRequeue(); j.Complete() }, time.Minute},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			j := s.delivers("1")
			s.timeToLease(j)
			c.end(s, j)
			advanceTime(c.kept)
			assert.Equal(t, 1, s.table.KeyCount(), "the targets before")
			advanceTime(tick)
			assert.Zero(t, s.table.KeyCount(), "the targets afterwards")
		})
	}
}

func TestEndedJobsAreReportedAfterAnOutage(t *testing.T) {
	runScripted(t, "the failed report may have arrived", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.outage = errOutage
		j := s.delivers("1")
		advanceTime(tick)
		j.Abandon()
		advanceTime(5 * time.Second)
		s.reportLines()
		s.set(func() { s.outage = nil })
		advanceTime(time.Second)
		s.requireEvents("the first report after the outage", "5.25s: no place")
	})
	runScripted(t, "a job without a lease has gone back", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.outage = errOutage
		j := s.delivers("1")
		j.RecordRequeue()
		j.Abandon()
		advanceTime(5 * time.Second)
		s.reportLines()
		s.set(func() { s.outage = nil })
		advanceTime(time.Second)
		s.requireEvents("the first report after the outage", "5.2s: no place, returns 1 of 0s fresh")
	})
}

func TestCloseWaitsASecondForTheLastReports(t *testing.T) {
	for slow, took := range map[time.Duration]time.Duration{tick: tick, time.Hour: time.Second} {
		runScripted(t, slow.String(), byIdentity, func(t *testing.T, s *scriptedSidecar) {
			s.slow = slow
			s.delivers("1").RecordRequeue()
			s.table.Close()
			assert.Equal(t, took, time.Since(s.start), "the time of Close")
			s.delivers("2").RecordRequeue()
			assert.Len(t, s.reportLines(), 1, "the reports")
		})
	}
}

func TestOldestKeysGetThePositionsThatAreLeft(t *testing.T) {
	runScripted(t, "256", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		var all []jobs.Job
		for n := range 300 {
			all = append(all, s.addWith(fmt.Sprint(n), func(r *jobs.Request) { r.Digest = "1" }))
		}
		advanceTime(2 * tick)
		require.Len(t, s.reportLines(), 256, "the places")
		all[0].Abandon()
		s.reportLines()
		advanceTime(tick)
		reports := s.reported()
		require.Len(t, reports, 1, "the reports after one place is free")
		assert.Equal(t, "256", reports[0].Identity.TargetID, "the target that gets it")
		advanceTime(time.Second - 2*tick)
		assert.Len(t, s.reportLines(), 255, "the other places are kept")
	})
}
