package dispatch

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
)

// withRequeues is a job that its quorum queue has counted so many returns of.
func withRequeues(name string, limit int) message {
	return message{name: name, headers: deliveryCount(limit), redelivered: true}
}

func TestDeferredJobsOfAChannelAreBounded(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(maxDeferred+1))
	for range maxDeferred + 1 {
		o.deliverMessage(withRequeues("a1", maxWaitRequeues))
	}

	o.request(cancel("c"))

	assert.Len(t, Of(o.ch).held.deferred, maxDeferred)
	assert.Len(t, Of(o.ch).held.pendingRequeues, 1)
	assert.Zero(t, o.HeldBytes(), "the memory of deferred jobs")
}

func TestPollDoesNotWaitForAJobAtRiskWhereThatCouldBlockIt(t *testing.T) {
	for name, c := range map[string]struct {
		returns int
		play    func(*testLoop)
		waits   bool
	}{
		"a job at risk":            {2 * maxWaitRequeues, func(*testLoop) {}, true},
		"fewer returns":            {2*maxWaitRequeues - 1, func(*testLoop) {}, false},
		"the longest wait":         {2 * maxWaitRequeues, func(o *testLoop) { o.pass(maxWait) }, false},
		"a stale attempt":          {2 * maxWaitRequeues, func(o *testLoop) { o.answer("a1", jobs.ErrBlockedByStaleAttempt) }, false},
		"a job at the worker, too": {2 * maxWaitRequeues, func(o *testLoop) { o.consume("more", "c"); o.deliver("b1"); o.grant("b1") }, false},
	} {
		o := newTestLoop(t)
		o.get("jobs")
		job := withRequeues("a1", c.returns)
		job.get = true
		o.deliverMessage(job)
		o.busy("a1")

		c.play(o)
		o.pass(ruleWait)

		assert.Equal(t, c.waits, !slices.Contains(o.lines, "worker: get-empty"), name)
	}
}

func TestJobIsDeferredAfterItHasOvertakenTheJobThatWasTried(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(2))
	o.deliver("a2")
	o.busy("a2")
	o.deliverMessage(withRequeues("a1", maxWaitRequeues))
	o.move("a1", o.now.Add(-time.Second))
	o.restorePositions(Of(o.ch))

	assert.True(t, Of(o.ch).CanOrphan(), "the channel stays open for the jobs")
}
