package jobs

import (
	"maps"
	"time"

	"github.com/starintel/fencerider/fence/jobs/alerts"
)

// cancelPollEvery is the shortest time between two polls of a job that is held back.
const cancelPollEvery = time.Second

// cancelPolls limits how often a job polls for a request to cancel it. The limit belongs to the
// message, since a job that is held back can be requeued and redelivered all the time. The table's
// lock guards it.
type cancelPolls struct {
	// next has the boot time at which each message may poll again.
	next map[alerts.JobKey]time.Duration
	// nextSweep is the boot time at which past times are next deleted from next.
	nextSweep time.Duration
}

func (r *cancelPolls) mayPoll(message alerts.JobKey, now time.Duration) bool {
	return now >= r.next[message]
}

func (r *cancelPolls) record(message alerts.JobKey, now time.Duration) {
	if now >= r.nextSweep {
		maps.DeleteFunc(r.next, func(_ alerts.JobKey, next time.Duration) bool { return now >= next })
		r.nextSweep = now + cancelPollEvery
	}
	if r.next == nil {
		r.next = map[alerts.JobKey]time.Duration{}
	}
	r.next[message] = now + cancelPollEvery
}

func (r *cancelPolls) forget(message alerts.JobKey) { delete(r.next, message) }
