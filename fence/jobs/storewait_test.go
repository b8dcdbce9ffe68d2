package jobs_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

var errLost = &leaseclient.Error{Code: leaseclient.CodeLost}

// scriptedGate replies to each Begin with the result of a function.
type scriptedGate struct {
	fence.Gate
	reply func([]leaseclient.Commit) error
}

func (g scriptedGate) Begin(_ context.Context, _ leaseclient.Ref, commits []leaseclient.Commit) ([]*fence.Accepted, error) {
	return nil, g.reply(commits)
}

// begins returns the code of a Begin, and how long it has taken.
func (s *scriptedSidecar) begins(ref leaseclient.Ref, reply func([]leaseclient.Commit) error) (leaseclient.Code, time.Duration) {
	start := time.Now()
	_, err := s.table.Gate(scriptedGate{reply: reply}).Begin(s.t.Context(), ref, []leaseclient.Commit{{ID: "c", Once: true}})
	return leaseclient.CodeOf(err), time.Since(start)
}

func storeIsDown([]leaseclient.Commit) error { return errOutage }

func TestWriteOfAJobWaitsForTheStore(t *testing.T) {
	runScripted(t, "until it is back", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j, back := s.deliver("a"), time.Now().Add(5*time.Second)
		var shown string
		code, took := s.begins(j.Ref(), func([]leaseclient.Commit) error {
			if shown = s.status("a").Detail; time.Now().Before(back) {
				return errOutage
			}
			return nil
		})
		assert.Empty(t, code)
		assert.InDelta(t, 5.25, took.Seconds(), 0.5)
		assert.Equal(t, "one of the worker's writes is waiting for the lease store", shown)
		assert.Empty(t, s.status("a").Detail, "the status afterwards")
	})
	runScripted(t, "for the write timeout", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.latestOfOthers = func() (string, error) { return "", errOutage }
		code, took := s.begins(s.deliver("a").Ref(), storeIsDown)
		assert.Equal(t, leaseclient.CodeUnavailable, code)
		assert.Equal(t, timeout, took)
	})
	runScripted(t, "but no other write does", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		_, took := s.begins(leaseclient.Ref{Identity: identity("a"), LeaseID: "fixed"}, storeIsDown)
		assert.Zero(t, took, "the wait without a job")
		lost := s.deliver("a")
		lost.Abandon()
		s.deliver("b")
		_, took = s.begins(lost.Ref(), storeIsDown)
		assert.Zero(t, took, "the wait of a stale attempt")
	})
	runScripted(t, "and a lost reply is not forgotten", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		var once []bool
		code, _ := s.begins(s.deliver("a").Ref(), func(commits []leaseclient.Commit) error {
			if once = append(once, commits[0].Once); len(once) == 1 {
				return &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown}
			}
			return errOutage
		})
		assert.Equal(t, leaseclient.CodeOutcomeUnknown, code)
		assert.Equal(t, []bool{true, false}, once[:2], "the store looks the commit up by its id")
	})
}

// restartingGate is unavailable until the store is back, and then pauses until commits resume.
type restartingGate struct {
	fence.Gate
	back, resumes time.Time
}

func (g restartingGate) Begin(ctx context.Context, _ leaseclient.Ref, _ []leaseclient.Commit) ([]*fence.Accepted, error) {
	if time.Now().Before(g.back) {
		return nil, errOutage
	}
	select {
	case <-time.After(time.Until(g.resumes)):
		return nil, nil
	case <-ctx.Done():
		return nil, &leaseclient.Error{Code: leaseclient.CodeDeadlineExceeded}
	}
}

func TestPauseAfterARestartIsNoPartOfTheOutage(t *testing.T) {
	const outage, pause = timeout - time.Second, 8 * time.Second
	for name, c := range map[string]struct {
		outage, pause, cancelled, took time.Duration
		want                           leaseclient.Code
	}{
		"the write is accepted":      {outage, pause, time.Hour, outage + pause, ""},
		"the second wait has an end": {outage, time.Hour, time.Hour, 2 * timeout, leaseclient.CodeDeadlineExceeded},
		"no outage, no second wait":  {0, time.Hour, time.Hour, timeout, leaseclient.CodeDeadlineExceeded},
		"the caller has gone":        {outage, pause, time.Second, time.Second, leaseclient.CodeUnavailable},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			ref, start := s.deliver("a").Ref(), time.Now()
			gate := s.table.Gate(restartingGate{back: start.Add(c.outage), resumes: start.Add(c.outage + c.pause)})
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			defer time.AfterFunc(c.cancelled, cancel).Stop()

			_, err := gate.Begin(ctx, ref, []leaseclient.Commit{{ID: "c"}})

			assert.Equal(t, c.want, leaseclient.CodeOf(err))
			assert.Equal(t, c.took, time.Since(start))
		})
	}
}

func TestSlowStoreIsNoOutage(t *testing.T) {
	runScripted(t, "each job takes one lease", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		const reply = 900 * time.Millisecond
		s.set(func() { s.slow = reply })
		var took time.Duration
		for range 3 {
			s.set(func() { s.acquiring = func() { time.Sleep(reply) } }) // virtual time
			j := s.delivers("1")
			took = s.timeToLease(j)
			j.Complete()
			advanceTime(5 * time.Second)
		}
		assert.Equal(t, reply, took, "the wait of the third job")
	})
}

func TestMessageJustBehindAnAcknowledgementGetsALease(t *testing.T) {
	follows := func(s *scriptedSidecar, began time.Time, refusal error) bool {
		latest, _ := s.table.Held(identity("a"))
		h := s.table.AcquireForTrailingMessage(s.t.Context(), latest, began, refusal)
		if h != nil {
			h.Release(fence.LingerNone)
		}
		return h != nil
	}
	for name, c := range map[string]struct {
		end     func(*scriptedSidecar, jobs.Job)
		follows bool
	}{
		"the job has ended well":       {func(_ *scriptedSidecar, j jobs.Job) { j.Complete() }, true},
		"the message comes later":      {func(_ *scriptedSidecar, j jobs.Job) { j.Complete(); advanceTime(300 * time.Millisecond) }, false},
		"the job is requeued":          {func(_ *scriptedSidecar, j jobs.Job) { j.RecordRequeue(); j.Complete() }, false},
		"the job runs again":           {func(_ *scriptedSidecar, j jobs.Job) { j.MarkForRetry(jobs.WriteRefused); j.Complete() }, false},
		"the job is lost":              {func(_ *scriptedSidecar, j jobs.Job) { j.Abandon() }, false},
		"an old run may be its author": {func(s *scriptedSidecar, j jobs.Job) { j.Abandon(); s.deliver("a").Complete() }, false},
		"another sidecar has had it":   {func(s *scriptedSidecar, j jobs.Job) { j.Complete(); s.grantElsewhere("a") }, false},
		"another sidecar has it": {func(s *scriptedSidecar, j jobs.Job) {
			j.Complete()
			s.latestOfOthers = func() (string, error) { return "other", nil }
		}, false},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			c.end(s, s.deliver("a"))
			assert.Equal(t, c.follows, follows(s, time.Now(), errLost))
		})
	}
	runScripted(t, "and so does a series of them", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := s.deliver("a")
		j.Complete()
		ref, behind := s.table.JustFinished(onlyKey("a"), time.Now())
		assert.True(t, behind && ref == j.Ref(), "a message without a target finds the job")
		assert.False(t, follows(s, time.Now(), errOutage), "another refusal")
		n := 0
		for ; follows(s, time.Now(), errLost); n++ {
			advanceTime(200 * time.Millisecond)
		}
		assert.Equal(t, 51, n, "the messages of ten seconds")
	})
	runScripted(t, "but not one that names an earlier lease", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		old := s.deliver("a")
		old.Complete()
		s.deliver("a").Complete()
		assert.Nil(t, s.table.AcquireForTrailingMessage(t.Context(), old.Ref(), time.Now(), errLost))
	})
	runScripted(t, "nor one under the latest lease while a stale attempt may be its author", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.deliver("a").Abandon()
		again := s.deliver("a")
		again.Complete()
		assert.Nil(t, s.table.AcquireForTrailingMessage(t.Context(), again.Ref(), time.Now(), errLost))
	})
	runScripted(t, "while the release is under way", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		j := s.deliver("a")
		require.True(t, j.ReleaseForAck(t.Context()))
		time.AfterFunc(time.Second, j.Complete)
		assert.True(t, follows(s, time.Now(), errLost))
	})
}
