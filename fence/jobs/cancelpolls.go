package jobs

import (
	"maps"
	"time"

	"github.com/starintel/fencerider/fence/jobs/alerts"
)

// cancelPollEvery is the minimum interval at which a blocked job polls the store for a cancel
// request.
const cancelPollEvery = time.Second

// cancelPolls rate-limits the polls for cancel requests. The limit is per message rather than per
// delivery, because a blocked job can be requeued and redelivered continually. It is guarded by the
// table's mutex.
type cancelPolls struct {
	// next maps each message to the earliest time at which it may poll again, on the boot clock.
	next map[alerts.JobKey]time.Duration
	// nextSweep is when expired entries are next deleted from the map, on the boot clock.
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
