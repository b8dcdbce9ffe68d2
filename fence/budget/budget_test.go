package budget

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

const limit = 64 * Small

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
		third, small := taking(t, b, 2*Small), taking(t, b, Small)
		if second.Writes() != 0 || third.Writes() != 0 || small.Writes() != Small || b.Status().Waiting != 2 {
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

func TestJobsKeepNoWriteOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(limit)
		jobs := b.Open()
		if jobs.SetJobs(2 * limit); !b.FullOfJobs() || !b.CrowdedByJobs() {
			t.Error("jobs of twice the budget leave room for more")
		}
		if taking(t, b, 2*limit).Writes() == 0 {
			t.Error("the only write waits for jobs, which only writes can finish")
		}
		if jobs.SetJobs(0); b.FullOfJobs() {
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
		behind := taking(t, b, 2*Small)
		if err := <-refused; leaseclient.CodeOf(err) != leaseclient.CodeRateLimited {
			t.Errorf("the wait ends with %v, want rate_limited", err)
		}
		if behind.Writes() == 0 {
			t.Error("a write still waits behind one that has given up")
		}
	})
}
