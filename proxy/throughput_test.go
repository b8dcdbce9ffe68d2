package proxy

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
)

func TestQueueIsFailingUntilItsJobsSucceedOrAMinutePasses(t *testing.T) {
	var counts throughput
	now := time.Unix(1000, 0)
	finish := func(n int, queue string, outcome jobs.Outcome, cause string) {
		for range n {
			counts.add(jobs.Record{Label: jobs.Label{Queue: queue}, Outcome: outcome, Cause: cause, IsAttempt: true}, now)
		}
	}

	finish(5, "jobs", jobs.Requeued, jobs.ChannelClosed)
	finish(1, "jobs", jobs.Rejected, jobs.Cancelled)
	assert.Zero(t, counts.failingNow(now), "a deploy and a cancellation")

	finish(36, "jobs", jobs.Rejected, "")
	finish(50, "mails", jobs.Acknowledged, "")
	finish(9, "jobs", jobs.Acknowledged, "")
	assert.Equal(t, 36, counts.failingNow(now))

	finish(1, "jobs", jobs.Acknowledged, "")
	assert.Zero(t, counts.failingNow(now))

	now = now.Add(59 * time.Second)
	finish(1, "mails", jobs.ResultLost, "")
	finished, failed := counts.lastMinute(jobs.QueueID{Name: "jobs"}, now)
	assert.Equal(t, []int{47, 36, 1}, []int{finished, failed, counts.failingNow(now)})

	now = now.Add(time.Minute)
	finished, _ = counts.lastMinute(jobs.QueueID{Name: "jobs"}, now)
	assert.Zero(t, finished+counts.failingNow(now))
}

func TestQueueWithLittleTrafficRecoversAfterOneSuccess(t *testing.T) {
	var counts throughput
	now := time.Unix(1000, 0)
	for range 20 {
		counts.add(jobs.Record{Outcome: jobs.Rejected, IsAttempt: true}, now)
	}
	later := now.Add(quietSecondsToRecover * time.Second)
	assert.Equal(t, 20, counts.failingNow(later), "without a success")

	counts.add(jobs.Record{Outcome: jobs.Acknowledged, IsAttempt: true}, now)

	assert.Equal(t, 20, counts.failingNow(later.Add(-time.Second)))
	assert.Zero(t, counts.failingNow(later))
}

func TestRetryMakesAQueueFailOnlyIfItHadAnError(t *testing.T) {
	var counts throughput
	now := time.Unix(1000, 0)

	counts.add(jobs.Record{Outcome: jobs.Acknowledged, Retried: true, IsAttempt: true}, now)
	assert.Zero(t, counts.failingNow(now))

	counts.add(jobs.Record{Outcome: jobs.Acknowledged, Retried: true, Error: "down", IsAttempt: true}, now)
	assert.Equal(t, 1, counts.failingNow(now))
}

func TestFailureWithoutAVirtualHostCountsForItsQueue(t *testing.T) {
	queue, now := jobs.QueueID{VHost: "/", Name: "jobs"}, time.Unix(1000, 0)
	success := jobs.Record{Label: jobs.Label{Queue: "jobs"}, VHost: "/", Outcome: jobs.Acknowledged, IsAttempt: true}
	for earlierSuccesses := range 2 {
		var counts throughput
		for range earlierSuccesses {
			counts.add(success, now)
		}

		counts.add(jobs.Record{Label: jobs.Label{Queue: "jobs"}, Outcome: jobs.ResultLost}, now)
		_, failed := counts.lastMinute(queue, now)
		assert.Equal(t, 1, failed)

		counts.add(success, now)
		assert.Zero(t, counts.failingNow(now))
		_, failed = counts.lastMinute(jobs.QueueID{VHost: "other", Name: "jobs"}, now)
		assert.Zero(t, failed)
	}
}
