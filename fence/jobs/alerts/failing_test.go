package alerts

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// requeuesAll has the worker requeue so many jobs so many times each.
func (b *testBoard) requeuesAll(jobs, times int) {
	for range times {
		for n := range jobs {
			b.RecordRequeue(FailingJob{Label: ship, Key: JobKey{Digest: strconv.Itoa(n)}, Requeues: 1}, false)
		}
	}
}

func TestAlertsOfFailingJobsAreBounded(t *testing.T) {
	withBoard(t, "all jobs fail", func(t *testing.T, b *testBoard) {
		for range 25 * 6 {
			b.requeuesAll(200, FailingRequeues)
			b.pass(10 * time.Second)
		}

		require.Len(t, b.alerts, 3, "one alert, and a reminder every ten minutes")
		assert.EqualValues(t, 200, b.logs.All()[0].ContextMap()["jobs"])
	})
	withBoard(t, "further jobs fail", func(t *testing.T, b *testBoard) {
		for jobs := 1; jobs <= 6; jobs++ {
			b.requeuesAll(jobs, FailingRequeues)
			b.pass(10 * time.Second)
		}
		require.Len(t, b.alerts, 1)

		b.pass(10 * time.Second)

		require.Len(t, b.alerts, 2)
		assert.EqualValues(t, 6, b.logs.All()[1].ContextMap()["jobs"])
	})
	withBoard(t, "the job is gone", func(t *testing.T, b *testBoard) {
		b.requeuesAll(1, FailingRequeues)

		b.pass(time.Hour)

		assert.Len(t, b.alerts, 1)
		assert.Empty(t, b.FailingJobs(1))
	})
	withBoard(t, "the sidecar stops", func(t *testing.T, b *testBoard) {
		b.requeuesAll(1, FailingRequeues)

		b.Close()

		assert.Len(t, b.alerts, 1)
	})
}

func TestCountsOfRequeuesAreBounded(t *testing.T) {
	withBoard(t, "and make room", func(t *testing.T, b *testBoard) {
		late := FailingJob{Key: JobKey{Digest: "late"}, Requeues: 1}
		b.requeuesAll(maxStreaks+5, 1)
		require.Len(t, b.FailingJobs(1), maxStreaks)

		b.pass(time.Minute)
		b.RecordRequeue(late, false)

		assert.Len(t, b.failing.streaks, 1)
	})
}

func TestCountRestartsForAResentJob(t *testing.T) {
	withBoard(t, "after its rejection at another sidecar", func(t *testing.T, b *testBoard) {
		job := FailingJob{Key: JobKey{Digest: "0"}, Requeues: 1, FirstDelivered: time.Now()}
		b.RecordRequeue(job, false)
		b.RecordRequeue(job, false)
		require.Len(t, b.FailingJobs(2), 1)

		b.pass(time.Minute)
		job.FirstDelivered = time.Now()
		b.RecordRequeue(job, false)

		assert.Empty(t, b.FailingJobs(2))
	})
}
