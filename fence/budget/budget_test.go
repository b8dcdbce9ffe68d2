package budget

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
)

const limit = 64 * SmallWriteBytes

// taking starts a write, and returns its account when it has its bytes or waits for them.
func taking(t *testing.T, b *Budget, bytes int64) *Account {
	t.Helper()
	a := b.Open()
	go func() { _ = a.Take(t.Context(), bytes) }()
	synctest.Wait()
	return a
}

func TestLargeWritesWaitInOrderAndSmallOnesPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(limit)
		first, second := taking(t, b, limit/2), taking(t, b, limit/2)
		third, small := taking(t, b, 2*SmallWriteBytes), taking(t, b, SmallWriteBytes)
		if second.Writes() != 0 || third.Writes() != 0 || small.Writes() != SmallWriteBytes || b.Status().Waiting != 2 {
			t.Fatalf("two large writes must wait, and the small one pass: %+v", b.Status())
		}
		first.Close()
		if second.Writes() == 0 || third.Writes() == 0 {
			t.Fatalf("the end of a write has not admitted the next ones: %+v", b.Status())
		}
		for _, a := range []*Account{second, third, small} {
			a.Close()
			a.Add(1)
			a.SetJobs(1)
		}
		if got := b.Status(); got != (Status{Limit: limit}) {
			t.Errorf("closed accounts still hold something: %+v", got)
		}
	})
}

func TestJobsNeverBlockWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(limit)
		jobs := b.Open()
		if jobs.SetJobs(2 * limit); !b.JobShareExhausted() || !b.ShouldSpillJobs() {
			t.Error("jobs of twice the budget leave room for more")
		}
		if taking(t, b, 2*limit).Writes() == 0 {
			t.Error("the only write waits for jobs, which only writes can finish")
		}
		if jobs.SetJobs(0); b.JobShareExhausted() {
			t.Error("there is no room for jobs after all have left")
		}
	})
}

func TestWaitEndsWithARetryableRefusalAndFreesThoseBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(limit)
		taking(t, b, limit/2)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		refused := make(chan error)
		go func() { refused <- b.Open().Take(ctx, limit/2) }()
		synctest.Wait()
		behind := taking(t, b, 2*SmallWriteBytes)
		if err := <-refused; leaseclient.CodeOf(err) != leaseclient.CodeRateLimited {
			t.Errorf("the wait ends with %v, want rate_limited", err)
		}
		if behind.Writes() == 0 {
			t.Error("a write still waits behind one that has given up")
		}
	})
}

func TestClosedAccountReturnsItsOwnBytesOnly(t *testing.T) {
	b := New(limit)
	leaving, staying := b.Open(), b.Open()
	for _, a := range []*Account{leaving, staying} {
		a.Add(10)
		a.Add(20)
	}
	leaving.SetJobs(100)
	staying.SetJobs(7)
	staying.SetJobs(5)
	assert.Equal(t, Status{Limit: limit, Writes: 60, Jobs: 105}, b.Status(), "with both accounts")
	leaving.Close()
	assert.Equal(t, Status{Limit: limit, Writes: 30, Jobs: 5}, b.Status(), "after one has closed")
}

func TestJobsAreSpilledAtAnEighthOfTheBudgetAndStopAtAQuarter(t *testing.T) {
	b := New(limit)
	jobs := b.Open()
	for _, c := range []struct {
		bytes         int64
		crowded, full bool
	}{{limit/8 - 1, false, false}, {limit / 8, true, false}, {limit/4 - 1, true, false}, {limit / 4, true, true}} {
		jobs.SetJobs(c.bytes)
		assert.Equal(t, c.crowded, b.ShouldSpillJobs(), "crowded with %d bytes", c.bytes)
		assert.Equal(t, c.full, b.JobShareExhausted(), "full with %d bytes", c.bytes)
	}
}

func TestSmallWritesMayUseEveryByteThatJobsLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(limit)
		b.Open().SetJobs(SmallWriteBytes)
		b.Open().Add(limit - 2*SmallWriteBytes)
		assert.EqualValues(t, SmallWriteBytes, taking(t, b, SmallWriteBytes).Writes(), "the write that fills the budget")
		assert.Zero(t, taking(t, b, 1).Writes(), "the next write")
	})
}

func TestNilBudgetHasNoLimit(t *testing.T) {
	var b *Budget
	a := b.Open()
	defer a.Close()
	a.SetJobs(limit)
	assert.NoError(t, a.Take(t.Context(), limit))
	assert.False(t, b.ShouldSpillJobs() || b.JobShareExhausted(), "jobs are limited")
}

func TestBudgetIsOverdrawnByOneWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(limit)
		b.Open().Add(limit)
		first, second := taking(t, b, SmallWriteBytes), taking(t, b, SmallWriteBytes)

		second.Overdraw()
		first.Overdraw()

		assert.False(t, second.IsWaiting())
		assert.True(t, first.IsWaiting())
		assert.EqualValues(t, limit+SmallWriteBytes, b.Status().Writes)
	})
}
