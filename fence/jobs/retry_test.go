package jobs_test

import (
	"strings"
	"testing"
	"time"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

// fails reports a failed write for a target.
func (s *sidecar) fails(key, writeKey string) {
	s.table.WriteFailed(jobs.FailedWrite{Identity: fencetest.Ref(key, 0).Identity, Key: writeKey})
}

// stores reports an accepted write.
func (s *sidecar) stores(key string) { s.stored(jobs.AcceptedWrite{Key: key}) }

func (s *sidecar) stored(w jobs.AcceptedWrite) {
	s.table.WriteAccepted(func() jobs.AcceptedWrite { return w })
}

// timeToRetry hands a job out again, and returns how long the job has waited.
func (s *sidecar) timeToRetry(j jobs.Job) time.Duration {
	s.t.Helper()
	start := time.Now()
	s.want(j.ScheduleRetry() && j.Await(s.t.Context()) == nil && j.Deliver(), "the job runs again")
	return time.Since(start)
}

func TestFailedWriteForcesARetryUntilItIsCleared(t *testing.T) {
	run(t, "by the same write", byIdentity, func(s *sidecar) {
		a, b := s.deliver("a"), s.deliver("b")
		s.fails("a", "first")
		s.fails("a", "second")
		s.want(a.NeedsRetry() && !b.NeedsRetry(), "only the job of the write's target is disturbed")
		s.stores("first")
		s.stores("another")
		s.want(a.NeedsRetry(), "one write is still missing")
		s.stores("second")
		s.want(!a.NeedsRetry(), "both writes are made good")
	})
	run(t, "a write for another target may be any job's", byIdentity, func(s *sidecar) {
		a, b := s.deliver("a"), s.deliver("b")
		s.table.WriteFailed(jobs.FailedWrite{Key: "k", MayUse: func(id leaseclient.Identity) bool { return id.TargetID != "b" }})
		s.want(a.NeedsRetry() && !b.NeedsRetry(), "the jobs of the write's worker are disturbed")
	})
	run(t, "a write of a stale attempt is no other job's", byIdentity, func(s *sidecar) {
		s.deliver("a").Abandon()
		b := s.deliver("b")
		s.fails("a", "k")
		s.want(!b.NeedsRetry(), "the other job is not disturbed")
	})
}

func TestJobWhoseLeaseExpiresInAnOutageWaitsForItsWorker(t *testing.T) {
	lapses := func(s *sidecar) jobs.Job {
		j := s.deliver("a")
		s.ReleaseOnTimeout(j.Ref().LeaseID)
		s.table.RecordExpiryInOutage(j.Ref())
		time.Sleep(time.Second)
		s.want(j.ExpiredInOutage() && j.NeedsRetry(), "the job stays for another run")
		return j
	}
	run(t, "and runs again", byIdentity, func(s *sidecar) {
		j := lapses(s)
		s.timeToRetry(j)
		s.want(!j.ExpiredInOutage() && s.accepts("a", "", false), "the new run writes")
	})
	run(t, "for the time of a job", byIdentity, func(s *sidecar) {
		j := lapses(s)
		time.Sleep(hold)
		s.want(!j.ExpiredInOutage(), "no answer is expected")
	})
	run(t, "unless the worker has stopped it", byIdentity, func(s *sidecar) {
		j := lapses(s)
		s.table.RecordStopped(j.Ref().LeaseID, nil)
		s.want(!j.ExpiredInOutage() && !j.ScheduleRetry(), "no answer is expected")
	})
}

// process is a worker's process that a test can end.
type process struct{ ended chan struct{} }

func (p process) Ended() bool {
	select {
	case <-p.ended:
		return true
	default:
		return false
	}
}

func TestStaleAttemptEndsWithItsProcess(t *testing.T) {
	run(t, "and not with its channel", atWorker, func(s *sidecar) {
		p := process{make(chan struct{})}
		r := s.request("a")
		r.Process = func() jobs.Process { return p }
		j := s.table.Add(r)
		s.want(j.Await(s.t.Context()) == nil && j.Deliver(), "a job")
		j.Abandon()
		time.Sleep(time.Second)
		s.requireBlocked("b")
		close(p.ended)
		time.Sleep(time.Second)
		s.deliver("b")
	})
}

func TestPrefetchOfOneMeansOneJobOnAllQueues(t *testing.T) {
	for name, namesLease := range map[string]bool{"at the worker": false, "unless the worker names its lease": true} {
		run(t, name, atWorker, func(s *sidecar) {
			s.prefetchOne = true
			first := s.deliver("a")
			s.want(!namesLease || s.accepts("a", first.Ref().LeaseID, false), "the job writes")
			second, _ := s.try("b")
			s.want((second != nil) == namesLease, "a second job comes only where its writes can be told apart")
		})
	}
}

func TestExceededTimeoutIsDescribed(t *testing.T) {
	run(t, "for the refusal and in the status", byIdentity, func(s *sidecar) {
		j := s.deliver("a")
		s.want(s.table.ExceededTimeout(j.Ref()) == "", "no overrun yet")
		time.Sleep(hold + time.Second)
		const limit = "exceeded its timeout of 1m0s (FENCERIDER_JOB_TIMEOUT); its next attempt is allowed 3m0s"
		s.want(strings.Contains(s.table.ExceededTimeout(j.Ref()), limit) && strings.Contains(s.table.Status()[0].Detail, limit), limit)
	})
}
