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

func (s *scripted) keepsRecords() *records {
	all := &records{}
	s.opts.OnRun = func(r jobs.Record) { *all = append(*all, r) }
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

func (s *scripted) getsWithID(target, id string) jobs.Job {
	j := s.addWith(target, func(r *jobs.Request) { r.Queue, r.MessageID = "jobs", id })
	s.takes(j)
	return j
}

func TestEachRunGetsOneRecord(t *testing.T) {
	acknowledges := func(j jobs.Job) { j.Acknowledging(); j.Done() }
	for name, c := range map[string]struct {
		end  func(s *scripted, j jobs.Job)
		want string
	}{
		"an acknowledgement": {func(_ *scripted, j jobs.Job) { acknowledges(j) }, "acknowledged j"},
		"a rejection":        {func(_ *scripted, j jobs.Job) { j.Rejecting(); j.Done() }, "rejected j"},
		"a requeue":          {func(_ *scripted, j jobs.Job) { j.Requeuing(); j.Done() }, "requeued j"},
		"a closed channel":   {func(_ *scripted, j jobs.Job) { j.Requeuing(); j.Abandon() }, "requeued channel_closed j"},
		"a dropped acknowledgement": {
			func(_ *scripted, j jobs.Job) { j.Acknowledging(); j.Requeuing(); j.Done() }, "requeued channel_closed j",
		},
		"a run that hangs": {func(*scripted, jobs.Job) { passes(hold + 2*time.Second) }, "repeated time_exceeded j"},
		"a late acknowledgement": {
			func(_ *scripted, j jobs.Job) { passes(hold + 2*time.Second); acknowledges(j) }, "repeated time_exceeded j",
		},
		"a lost lease": {func(s *scripted, j jobs.Job) { s.elsewhere("a"); j.Requeuing(); passes(tick) }, "repeated lease_lost j"},
		"a lease that ends behind the acknowledgement": {
			func(s *scripted, j jobs.Job) { j.Acknowledging(); s.elsewhere("a"); passes(tick); j.Done() }, "acknowledged j",
		},
		"a second run": {func(s *scripted, j jobs.Job) {
			s.fails("a", "write")
			j.Acknowledging()
			require.True(s.t, j.Again())
			s.takes(j)
			acknowledges(j)
		}, "repeated write_refused j; acknowledged j"},
		"a lost result": {func(s *scripted, j jobs.Job) { s.refusesBulk("b"); j.Rejecting(); j.Done() }, "result_lost rejected j b"},
		"two lost results": {
			func(s *scripted, j jobs.Job) { s.refusesBulk("b"); s.refusesBulk("c"); acknowledges(j) },
			"result_lost acknowledged j c; result_lost acknowledged j b",
		},
		"a result after the run": {func(s *scripted, j jobs.Job) { acknowledges(j); s.refusesBulk("a") }, "acknowledged j; result_lost j a"},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			all := s.keepsRecords()
			j := s.getsWithID("a", "j")

			c.end(s, j)

			assert.Equal(t, c.want, all.String())
			j.Done()
			j.Abandon()
			assert.Equal(t, c.want, all.String(), "after further ends")
		})
	}
}

func TestRecordHasBothTimesAndTheLease(t *testing.T) {
	runScripted(t, "behind another job", byIdentity, func(t *testing.T, s *scripted) {
		all := s.keepsRecords()
		first, second, unstarted := s.gets("a"), s.add("a"), s.add("a")
		passes(3 * time.Second)
		first.Done()

		s.takes(second)
		passes(7 * time.Second)
		second.Done()
		unstarted.Abandon()

		require.Len(t, *all, 2)
		r := (*all)[1]
		assert.InDelta(t, 3, r.Waited.Seconds(), 0.1)
		assert.Equal(t, 7*time.Second, r.InHand)
		assert.Equal(t, identity("a"), r.Lock)
		assert.EqualValues(t, 2, r.Token)
	})
}

func TestResultThatIsLostAfterItsRunHasTheLeaseOfThatRun(t *testing.T) {
	runScripted(t, "an early acknowledgement", byIdentity, func(t *testing.T, s *scripted) {
		all := s.keepsRecords()
		s.gets("a").Done()

		s.refusesBulk("a")

		require.Len(t, *all, 2)
		assert.Equal(t, identity("a"), (*all)[1].Lock)
		assert.EqualValues(t, 1, (*all)[1].Token)
	})
}

func TestLostResultOfAnotherJobLeavesARunHealthy(t *testing.T) {
	runScripted(t, "a job without a lease", byIdentity, func(t *testing.T, s *scripted) {
		all := s.keepsRecords()
		bystander := s.getsWithID("a", "healthy")
		end := s.table.AddUnleased(jobs.UnleasedJob{MessageID: "keyless", Reason: policy.NoWhenMatches, Answer: func() jobs.Outcome { return jobs.Rejected }})
		s.refusesBulk("b")

		bystander.Acknowledging()
		bystander.Done()
		end(true)
		end(false)

		assert.Equal(t, "result_lost keyless b; acknowledged healthy; rejected keyless", all.String())
		assert.Contains(t, (*all)[0].Suspects, "one of 2 jobs")
	})
}
