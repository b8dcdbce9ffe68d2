package queuesim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/rabbit/wire"
)

// troubledRuns is how many runs of a healthy job end with the plan's trouble.
const troubledRuns = 3

// workersTimeout is how long a worker waits for its confirm before it takes the run to have failed.
const workersTimeout = time.Second

// troubles are the requeues of healthy jobs, with the choices that each needs.
var troubles = map[string]string{
	"none":          "",
	"lost-lease":    "",
	"passive":       "",
	"exit":          "",
	"batch":         "prefetch=30 freeJobs=6",
	"outage":        "result=confirmed incident=short-store-outage incidentAt=1s jobTime=700ms",
	"before-cancel": "prefetch=30 freeJobs=6 jobsPerLife=1 patience=2s cancels=after-work ends=nothing leftovers=reject-first",
	"after-cancel":  "prefetch=30 freeJobs=6 jobsPerLife=1 patience=2s cancels=after-work ends=nothing leftovers=reject",
}

// isBad reports whether a job fails in every run.
func (j *job) isBad() bool { return j.number%5 == 1 && j.parent == nil }

// mayBeDeferredLong reports whether the queue has dropped a returned job of the same target, and the workers were idle behind it. Each
// later job may then stay for 15 minutes, as without max_requeues.
func (w *world) mayBeDeferredLong(j *job) bool {
	return w.excuses[behindGone] && slices.ContainsFunc(w.jobs, func(o *job) bool {
		return o.target == j.target && o.cameBack > 0 && !o.queued() && !o.acknowledged && !o.givenUp
	})
}

// failureOf is faultOf under max_requeues. A healthy job first fails as often as it may, so that one further count gives it up.
func (k *worker) failureOf(j *job) string {
	trouble := k.w.plan["trouble"]
	switch {
	case j.isBad(), j.failures < k.w.plan.number("maxRequeues"):
		return "requeues"
	case j.troubles < troubledRuns && trouble != "none":
		j.troubles++
		return trouble
	}
	return "none"
}

// requeuesHealthy requeues a run that has met its trouble, and reports whether it has. waited is the time of the run's messages.
func (k *worker) requeuesHealthy(r *attempt, waited time.Duration) bool {
	c, requeue := k.client, wire.Ack{Tag: r.tag, Requeue: true}
	var inHand int
	var last uint64
	k.w.locked(func() {
		inHand = len(c.hand)
		last = c.lastTag
	})
	switch {
	case r.mishap == "lost-lease":
		k.sidecar.leases.ReleaseOnTimeout(r.lease)
		c.settle(wire.BasicReject, requeue)
	case r.mishap == "passive":
		k.sidecar.leases.SetPassive(true)
		c.settle(wire.BasicReject, requeue)
		sleep(time.Second, k.w.over)
		k.sidecar.leases.SetPassive(false)
	case r.mishap == "exit":
		c.settle(wire.BasicReject, requeue)
		k.hangUp()
	case r.mishap == "batch" && inHand > 1:
		c.settle(wire.BasicNack, wire.Ack{Tag: last, Multiple: true, Requeue: true})
	case r.mishap == "outage" && waited > workersTimeout:
		c.settle(wire.BasicReject, requeue)
	default:
		return false
	}
	k.w.locked(func() { k.w.healthyRequeues++ })
	return true
}

// rejectEach requeues the jobs in the client's buffer one by one, as pika does.
func (k *worker) rejectEach() {
	for r := k.client.first(); r != nil; r = k.client.first() {
		k.client.settle(wire.BasicReject, wire.Ack{Tag: r.tag, Requeue: true})
		k.w.locked(func() { k.w.healthyRequeues++ })
	}
}

// onMaxRequeues judges a job that a sidecar has rejected.
func (w *world) onMaxRequeues(j *job) {
	j.givenUp = true
	if j.failures <= w.plan.number("maxRequeues") {
		w.reportViolation(earlyGiveUp, nil, "%s is given up after %d failures", j, j.failures)
	}
}

func TestOnlyAlwaysFailingJobsReachMaxRequeues(t *testing.T) {
	for trouble, choices := range troubles {
		t.Run(trouble, func(t *testing.T) {
			p := parsePlan("queue=classic maxRequeues=1 trouble=" + trouble + " " + choices)

			w := simulate(t, p, setup{toTheEnd: true})

			assert.Empty(t, w.faults[earlyGiveUp])
			assert.Equal(t, trouble != "none", w.healthyRequeues > 0, "the worker has met the trouble")
			for _, j := range w.jobs {
				assert.Equal(t, j.isBad(), j.givenUp, "%s is given up", j)
				assert.Equal(t, !j.isBad(), j.acknowledged, "%s is done", j)
			}
		})
	}
}

func TestFailingJobHasOneAttemptMoreThanItsLimit(t *testing.T) {
	for _, choices := range []string{
		"queue=classic", "queue=quorum prefetch=30", "queue=single prefetch=3 replica=twin", "replica=twin onConflict=requeue",
		"takes=get", "rabbitmq=4.3 replica=plain", "holder=often",
	} {
		t.Run(choices, func(t *testing.T) {
			w := simulate(t, parsePlan("maxRequeues=3 backlog=8 freeJobs=6 "+choices), setup{toTheEnd: true})

			assert.Empty(t, w.faults)
			for _, j := range w.jobs {
				assert.Len(t, j.runs, 4, "the runs of %s", j)
				assert.Equal(t, j.isBad(), j.givenUp, "%s is given up", j)
			}
		})
	}
}

func TestRequeueBeforeExitIsNotCountedAlongsideDeferredRequeue(t *testing.T) {
	w := simulate(t, parsePlan("maxRequeues=1 trouble=exit prefetch=30 backlog=8 pause=5s"), setup{toTheEnd: true})

	assert.Empty(t, w.faults[earlyGiveUp])
	assert.Positive(t, w.healthyRequeues)
}

// No worker can do these jobs without a sidecar, so there is no control, and the excuses for other faults do not apply.
func TestDrawnWorkersHaveNoJobDeadLetteredEarly(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			p, random := randomPlan(seed), rand.New(rand.NewPCG(seed, 8))
			p["mishap"] = "none"
			p["maxRequeues"] = fmt.Sprint(1 + random.IntN(3))
			p["trouble"] = []string{"none", "lost-lease", "passive", "exit", "batch", "outage"}[random.IntN(6)]
			p["leftovers"] = []string{p["leftovers"], "reject", "reject-first"}[random.IntN(3)]

			w := simulate(t, p, setup{toTheEnd: true})

			for _, f := range []violation{earlyGiveUp, staleWrite, overlap} {
				assert.Empty(t, w.faults[f], "-sim.plan '%s'", p)
			}
			for _, j := range w.jobs {
				assert.False(t, j.queued() && !w.mayBeDeferredLong(j), "%s is left; -sim.plan '%s'", j, p)
			}
		})
	}
}
