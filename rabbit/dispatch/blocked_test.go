package dispatch

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
)

var errServedElsewhere = errors.Join(jobs.ErrBlockedByStaleAttempt, jobs.ErrNeedsOtherReplica)

// timeUntilPassedOn delivers a job that can't run here, and returns how long it is held, up to a minute.
func (o *testLoop) timeUntilPassedOn(count int, cause error) time.Duration {
	began := o.now
	o.deliverMessage(message{name: "a1", headers: deliveryCount(count), redelivered: count > 0})
	o.RecordBusy(o.awaited["a1"], cause)
	for o.advance(); o.HasJobs() && o.now.Sub(began) < time.Minute; {
		o.pass(retryPause)
	}
	return o.now.Sub(began)
}

func TestJobThatComesBackIsPassedOnAFewMoreTimes(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(1))
	o.rule.LookAhead = 10

	for count, want := range []time.Duration{0, 0, passOnPause, 0, time.Minute} {
		assert.Equal(t, want, o.timeUntilPassedOn(count, errServedElsewhere), "count %d", count)
	}
	assert.True(t, o.hasLookAheadConsumer(), "those requeues don't stop other keys")
}

func TestUncountedRequeuesForAnotherReplicaArePaced(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(1))

	assert.Zero(t, o.timeUntilPassedOn(1, errServedElsewhere))
	assert.Equal(t, minHoldTime, o.timeUntilPassedOn(1, errServedElsewhere))
}

func TestJobIsPassedOnOnlyOnceUnlessAnotherReplicaRunsItsKey(t *testing.T) {
	for _, cause := range []error{jobs.ErrNeedsOtherReplica, errors.Join(jobs.ErrBlockedByStaleAttempt, jobs.ErrKeyStalled)} {
		o := consuming(t, "jobs", consumerPrefetch(1))
		assert.Equal(t, time.Minute, o.timeUntilPassedOn(1, cause), cause)
	}
}

func TestBlockedReplicaLeavesTheBacklogToOthers(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(2))
	o.rule.LookPast, o.rule.OnePerKey = 1_000, true
	o.deliverMessage(message{name: "a1", redelivered: true})
	o.deliverMessage(message{name: "a2", redelivered: true})
	o.RecordBusy(o.awaited["a1"], errServedElsewhere)

	o.advance()
	o.pass(lookPastDelay)

	assert.False(t, o.hasLookAheadConsumer())
}
