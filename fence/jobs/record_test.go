package jobs_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
)

// records are those of a table. Its lock guards them.
type records []jobs.Record

func (s *scriptedSidecar) keepsRecords() *records {
	all := &records{}
	s.opts.OnRecord = func(r jobs.Record) { *all = append(*all, r) }
	s.crash()
	return all
}

// String has the outcome, the cause, the job's id and the write's key of each record.
func (all *records) String() string {
	var lines []string
	for _, r := range *all {
		lines = append(lines, strings.Join(strings.Fields(fmt.Sprint(r.Outcome, " ", r.Cause, " ", r.MessageID, " ", r.WriteLock.TargetID)), " "))
	}
	return strings.Join(lines, "; ")
}

func (s *scriptedSidecar) getsWithID(key, id string) jobs.Job {
	j := s.addWith(key, func(r *jobs.Request) { r.Queue, r.MessageID = "jobs", id })
	s.timeToLease(j)
	return j
}

func TestEachAttemptGetsOneRecord(t *testing.T) {
	acknowledges := func(j jobs.Job) { j.RecordAck(); j.Complete() }
	for name, c := range map[string]struct {
		end  func(s *scriptedSidecar, j jobs.Job)
		want string
	}{
		"an acknowledgement": {func(_ *scriptedSidecar, j jobs.Job) { acknowledges(j) }, "acknowledged j"},
		"a rejection":        {func(_ *scriptedSidecar, j jobs.Job) { j.RecordReject(); j.Complete() }, "rejected j"},
		"a requeue":          {func(_ *scriptedSidecar, j jobs.Job) { j.RecordRequeue(); j.Complete() }, "requeued j"},
		"a closed channel":   {func(_ *scriptedSidecar, j jobs.Job) { j.RecordRequeue(); j.Abandon() }, "requeued channel_closed j"},
		"a dropped acknowledgement": {
			func(_ *scriptedSidecar, j jobs.Job) { j.RecordAck(); j.RecordRequeue(); j.Complete() }, "requeued channel_closed j",
		},
		"a run that hangs": {func(*scriptedSidecar, jobs.Job) { advanceTime(hold + 2*time.Second) }, "repeated time_exceeded j"},
		"a late acknowledgement": {
			func(_ *scriptedSidecar, j jobs.Job) { advanceTime(hold + 2*time.Second); acknowledges(j) }, "repeated time_exceeded j",
		},
		"a lost lease": {func(s *scriptedSidecar, j jobs.Job) { s.grantElsewhere("a"); j.RecordRequeue(); advanceTime(tick) }, "repeated lease_lost j"},
		"a lease that ends behind the acknowledgement": {
			func(s *scriptedSidecar, j jobs.Job) {
				j.RecordAck()
				s.grantElsewhere("a")
				advanceTime(tick)
				j.Complete()
			}, "acknowledged j",
		},
		"a retry": {func(s *scriptedSidecar, j jobs.Job) {
			s.fails("a", "write")
			j.RecordAck()
			require.True(s.t, j.ScheduleRetry())
			s.timeToLease(j)
			acknowledges(j)
		}, "repeated write_refused j; acknowledged j"},
		"a dropped result": {func(s *scriptedSidecar, j jobs.Job) { s.refusesBulk("b"); j.RecordReject(); j.Complete() }, "result_lost rejected j b"},
		"two dropped results": {
			func(s *scriptedSidecar, j jobs.Job) { s.refusesBulk("b"); s.refusesBulk("c"); acknowledges(j) },
			"result_lost acknowledged j c; result_lost acknowledged j b",
		},
		"a result after the run": {func(s *scriptedSidecar, j jobs.Job) { acknowledges(j); s.refusesBulk("a") }, "acknowledged j; result_lost j a"},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			all := s.keepsRecords()
			j := s.getsWithID("a", "j")

			c.end(s, j)

			assert.Equal(t, c.want, all.String())
			j.Complete()
			j.Abandon()
			assert.Equal(t, c.want, all.String(), "after further ends")
		})
	}
}

func TestRecordHasBothTimesAndTheLease(t *testing.T) {
	runScripted(t, "behind another job", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		all := s.keepsRecords()
		first, second, unstarted := s.deliver("a"), s.add("a"), s.add("a")
		advanceTime(3 * time.Second)
		first.Complete()

		s.timeToLease(second)
		advanceTime(7 * time.Second)
		second.Complete()
		unstarted.Abandon()

		require.Len(t, *all, 2)
		r := (*all)[1]
		assert.InDelta(t, 3, r.Waited.Seconds(), 0.1)
		assert.Equal(t, 7*time.Second, r.AtWorker)
		assert.Equal(t, identity("a"), r.Lock)
		assert.EqualValues(t, 2, r.Token)
	})
}

func TestResultDroppedAfterItsAttemptHasThatAttemptsLease(t *testing.T) {
	runScripted(t, "an early acknowledgement", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		all := s.keepsRecords()
		s.deliver("a").Complete()

		s.refusesBulk("a")

		require.Len(t, *all, 2)
		assert.Equal(t, identity("a"), (*all)[1].Lock)
		assert.EqualValues(t, 1, (*all)[1].Token)
	})
}

func TestDroppedResultOfAnotherJobLeavesAnAttemptHealthy(t *testing.T) {
	runScripted(t, "a job without a lease", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		all := s.keepsRecords()
		bystander := s.getsWithID("a", "healthy")
		end := s.table.AddUnleased(jobs.UnleasedJob{MessageID: "keyless", Reason: policy.NoWhenMatches, Answer: func() jobs.Outcome { return jobs.Rejected }})
		s.refusesBulk("b")

		bystander.RecordAck()
		bystander.Complete()
		end(true)
		end(false)

		assert.Equal(t, "result_lost keyless b; acknowledged healthy; rejected keyless", all.String())
		assert.Contains(t, (*all)[0].Suspects, "one of 2 jobs")
	})
}
