package dispatch

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/rabbit/wire"
)

func TestRecoverEndsAStaleAttemptLikeANack(t *testing.T) {
	for _, m := range []wire.Method{wire.BasicRecover, wire.BasicRecoverAsync} {
		o := consuming(t, "jobs", consumerPrefetch(2))
		o.rule.KeepChannel = true
		o.handOut("a1")
		assert.False(t, o.EndsJobs(method(m, 1)), "a requeue of healthy jobs waits for no publish")
		o.LeaseLost(o.jobs["a1"].ref, false)
		o.advance()
		o.forget()

		assert.True(t, o.EndsJobs(method(m, 1)), "the stale attempt's publishes must be decided first")
		o.request(method(m, 1))

		o.expect("the broker gets no nack", "broker: recover")
		o.expectCalls("a1", "HandOut", "Requeuing", "Done")
		assert.False(t, Of(o.ch).HasStaleAttempts())
	}
}

func TestRecoverKeepsThePositionOfAJobThatNeedsARetry(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(2))
	o.handOut("a1")
	o.jobs["a1"].needsRerun = true

	o.request(method(wire.BasicRecover, 1))

	o.expectCalls("a1", "HandOut", "Requeuing", "Done")
	assert.Zero(t, o.JobBytes())
}

// RabbitMQ closes the connection instead, which does not show that the worker has stopped.
func TestRecoverWithoutRequeueAbandonsTheJobs(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(2))
	o.handOut("a1")

	o.request(method(wire.BasicRecover, 0))

	o.expectCalls("a1", "HandOut", "Requeuing", "Abandon")
}

func TestRollbackDoesNotUndoARecover(t *testing.T) {
	o := consuming(t, "fenced", consumerPrefetch(2))
	o.SelectTransactions(o.ch)
	o.deliver("a1")

	o.request(method(wire.BasicRecover, 1))
	o.Rollback(o.ch)

	assert.Empty(t, Of(o.ch).unacked.spans)
}
