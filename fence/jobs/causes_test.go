package jobs_test

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
)

// countsReruns restarts the table, and returns the causes that it counts from then on.
func (s *scripted) countsReruns() *[]fence.RerunCause {
	var counted []fence.RerunCause
	s.opts.OnRerun = func(c fence.RerunCause) { counted = append(counted, c) }
	s.crash()
	return &counted
}

func TestRerunHasOneCause(t *testing.T) {
	refuse := func(s *scripted, _ fence.Job) {
		s.table.WriteFailed(fence.FailedWrite{Fault: fence.Refused, Identity: identity("a"), Key: "k"})
	}
	mark := func(c fence.RerunCause) func(*scripted, fence.Job) {
		return func(_ *scripted, j fence.Job) { j.MarkForRerun(c) }
	}
	rows := map[fence.RerunCause]struct {
		trouble    func(*scripted, fence.Job)
		pauseGrows bool
	}{
		fence.LeaseExpired:          {func(s *scripted, j fence.Job) { refuse(s, j); s.Expire(j.Ref().LeaseID); s.table.LeaseLapsed(j.Ref()) }, false},
		fence.LeaseLost:             {func(s *scripted, j fence.Job) { s.Expire(j.Ref().LeaseID); refuse(s, j) }, false},
		fence.TimeExceeded:          {func(*scripted, fence.Job) { passes(4 * hold) }, false},
		fence.WriteRefused:          {refuse, true},
		fence.AckRefused:            {mark(fence.AckRefused), true},
		fence.MessageWithheld:       {mark(fence.MessageWithheld), true},
		fence.MessagesUndecided:     {mark(fence.MessagesUndecided), true},
		fence.AckedAfterServerError: {func(s *scripted, _ fence.Job) { s.table.WriteFailed(atServer(fence.ServerDown, responds)) }, false},
	}
	require.Equal(t, fence.RerunCauses(), slices.Sorted(maps.Keys(rows)), "each cause has a row")

	for cause, row := range rows {
		runScripted(t, string(cause), byIdentity, func(t *testing.T, s *scripted) {
			counted := s.countsReruns()
			j := s.gets("a")
			failedRun := func() (pauseSeconds float64) {
				row.trouble(s, j)
				j.Acknowledging()
				j.MarkForRerun(fence.AckRefused) // the session does so for each acknowledgement that it discards
				require.True(t, j.Again())
				assert.Contains(t, s.status("a").Detail, cause.Text()+" ("+string(cause)+")")
				return s.takes(j).Seconds()
			}

			first, second := failedRun(), failedRun()

			assert.Equal(t, row.pauseGrows, second > 2*first, "pauses of %v s and %v s", first, second)
			assert.Equal(t, []fence.RerunCause{cause, cause}, *counted)
			lines := s.logs.FilterMessage("a job runs again").All()
			require.Len(t, lines, 2)
			assert.Subset(t, lines[0].ContextMap(), map[string]string{"target_id": "a", "cause": string(cause)})
		})
	}
}

func TestOnlyTheSidecarsRerunsAreCounted(t *testing.T) {
	runScripted(t, "each one once", byIdentity, func(t *testing.T, s *scripted) {
		counted := s.countsReruns()
		requeued, crashed, revoked := s.gets("a"), s.gets("b"), s.gets("c")

		requeued.Requeuing()
		requeued.Done()
		crashed.Abandon()
		crashed.Requeuing()
		assert.Empty(t, *counted, "the worker has caused these runs")

		s.Expire(revoked.Ref().LeaseID)
		revoked.Requeuing()
		assert.Equal(t, []fence.RerunCause{fence.LeaseLost}, *counted, "while the lost run goes on")

		revoked.MarkForRerun(fence.AckRefused)
		revoked.Done()
		assert.Len(t, *counted, 1, "after the lost run")
	})
}
