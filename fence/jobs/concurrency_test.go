package jobs_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
)

// getsWithOneThread delivers a job to a worker with FENCERIDER_CONCURRENCY=1. Until the job is
// awaited, the worker counts as busy with a job of another key.
func (r *replica) getsWithOneThread(digest string, options ...func(*jobs.Request)) delivery {
	time.Sleep(10 * time.Millisecond) // virtual time
	decision := policy.Decision{Identity: fencetest.Ref("target", 0).Identity, OnePerKey: true}
	request := jobs.Request{Decision: decision, Digest: digest, Concurrency: 1}
	for _, option := range options {
		option(&request)
	}
	return delivery{r.table.Add(request), r, digest}
}

// findsKeyBusy requests the job's lease n times, while another job holds the key.
func (d delivery) findsKeyBusy(n int) {
	for range n {
		ctx, cancel := context.WithTimeout(d.r.t.Context(), 10*time.Millisecond)
		require.Error(d.r.t, d.Await(ctx))
		cancel()
	}
}

func TestJobOfABusyWorkerIsOvertakenUntilItsKeyWasBusyTooOften(t *testing.T) {
	for busyRequests, want := range map[int][]string{0: {"0", "2"}, 15: {"0", "2"}, 16: {"0"}} {
		withReplicas(t, func(all *replicas, a, b *replica) {
			holder := b.gets("0", false).starts()
			a.getsWithOneThread("1").findsKeyBusy(busyRequests)
			time.Sleep(time.Second)

			b.gets("2", false).runs()
			holder.Complete()

			all.wantOrder(want...)
		})
	}
}

func TestJobsOfWorkersWithFreeThreadsKeepTheirOrder(t *testing.T) {
	withReplicas(t, func(all *replicas, a, b *replica) {
		all.wait = time.Minute
		holder := b.gets("0", false).starts()
		first := a.getsWithOneThread("1")
		first.findsKeyBusy(1)
		b.getsWithOneThread("2").runs()

		first.runs()
		synctest.Wait()
		places, err := a.Places(all.t.Context(), fencetest.Ref("target", 0).Identity)
		require.NoError(all.t, err)
		require.Len(all.t, places.Waiting, 1, "the position is reported as soon as the thread is free")
		holder.Complete()

		all.wantOrder("0", "1", "2")
	})
}

func TestSomeJobsOfABusyWorkerKeepTheirPositions(t *testing.T) {
	for name, option := range map[string]func(*jobs.Request){
		"a redelivered job":             func(r *jobs.Request) { r.Redelivered = true },
		"a job older than yield_after":  func(r *jobs.Request) { r.Decision.YieldAfter = 500 * time.Millisecond },
		"any job without a concurrency": func(r *jobs.Request) { r.Concurrency = 0 },
	} {
		t.Run(name, func(t *testing.T) {
			withReplicas(t, func(all *replicas, a, b *replica) {
				first := a.getsWithOneThread("1", option)
				time.Sleep(time.Second)

				b.gets("2", false).runs()
				all.wantOrder()

				first.runs()
				all.wantOrder("1", "2")
			})
		})
	}
}

func TestRetryInABusyWorkerKeepsItsPosition(t *testing.T) {
	withReplicas(t, func(all *replicas, a, b *replica) {
		first := a.getsWithOneThread("1").starts()
		b.gets("2", false).runs()

		first.ScheduleRetry()
		all.wantOrder("1")

		first.runs()
		all.wantOrder("1", "1", "2")
	})
}

func TestStatusNamesTheConcurrencyOnlyOnAFullChannel(t *testing.T) {
	withReplicas(t, func(all *replicas, a, _ *replica) {
		otherKey := func(r *jobs.Request) { r.Decision.Identity = fencetest.Ref("other", 0).Identity }
		a.getsWithOneThread("0", otherKey).starts()
		a.getsWithOneThread("1")
		a.getsWithOneThread("2", func(r *jobs.Request) { r.Channel = 2 })

		status := a.table.Status()

		require.Equal(all.t, "the worker has as many unacknowledged jobs as FENCERIDER_CONCURRENCY=1 allows", status[1].Detail)
		require.Equal(all.t, "waiting for the worker to finish other jobs", status[2].Detail)
	})
}

func TestOnlyAnOvertakableJobPromisesToReportItsPosition(t *testing.T) {
	for concurrency, want := range []bool{false, true} {
		runScripted(t, "with its lease request", byIdentity, func(t *testing.T, s *scriptedSidecar) {
			s.timeToLease(s.addWith("a", func(r *jobs.Request) { r.Digest, r.Concurrency = "1", concurrency }))

			require.Equal(t, want, s.asked.Position.WillReport)
		})
	}
}
