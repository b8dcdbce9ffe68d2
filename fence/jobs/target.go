package jobs

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

const (
	// freeTime is how long a target is left free. A waiter elsewhere needs up to 10 ms after the
	// notice of a release, and one request.
	freeTime = 40 * time.Millisecond
	// streakTime is how long jobs follow each other without that pause while no other user is known.
	// After a pause that nobody has used it is streakTimeAlone.
	streakTime      = 250 * time.Millisecond
	streakTimeAlone = time.Second
	// targetMemory is how long another user of a target is remembered, and a target without jobs.
	targetMemory = time.Second
	// rerunPause is how long a target waits after a job has gone back for a refusal. Without it the job
	// would run as fast as it can for as long as a server is away.
	rerunPause = time.Second
)

// target has the jobs of one identity. The table's lock guards it.
type target struct {
	id leaseclient.Identity
	// jobs are in the order of their arrival.
	jobs []*job
	// token is that of the latest lease of a job.
	token uint64
	// streakEnds, freed and contended are boot times: when the next pause is due, when a job last
	// released the lease, and until when somebody else is taken to want the target.
	streakEnds, freed, contended time.Duration
	// postponed is the boot time before which no job asks for the lease.
	postponed time.Duration
}

// inUse reports whether another job of the target comes before j.
func (g *target) inUse(j *job) bool {
	joins := false
	for _, o := range g.jobs {
		if o.state > waiting && o.state < lost {
			if o.Channel != j.Channel || j.Decision.Alone {
				return true
			}
			joins = true
		}
	}
	return !joins && slices.ContainsFunc(g.jobs, func(o *job) bool {
		return o.state == waiting && o.awaited && o.number < j.number && o.why != whyLostJob
	})
}

// pause returns how long the target stays free before the next job asks for it.
func (g *target) pause(now time.Duration) time.Duration {
	if now < g.postponed {
		return g.postponed - now
	}
	if slices.ContainsFunc(g.jobs, func(o *job) bool { return o.state == ready || o.state == inHand }) {
		return 0
	}
	left := g.freed + freeTime - now
	if left > 0 && now >= g.contended && now < g.streakEnds {
		return 0
	}
	if g.streakEnds = now + streakTime; left > 0 && g.token != 0 && now >= g.contended {
		g.streakEnds = now + streakTimeAlone
	}
	return left
}

// took notes a lease that was acquired for a job.
func (g *target) took(token uint64, waited bool, now time.Duration) {
	if waited || g.token != 0 && token > g.token+1 {
		g.contended = now + targetMemory
	}
	g.token = token
}
