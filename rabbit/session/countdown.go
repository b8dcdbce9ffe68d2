package session

import (
	"slices"
	"sort"
	"time"
)

// MaxCountdowns is how many deliveries of a channel can wait for their time and be overtaken.
const MaxCountdowns = 10_000

// maxDue is how many held deliveries of a channel keep further countdowns out of their lines.
const maxDue = 128

// early reports whether a delivery is not due yet. Celery keeps such a task unacknowledged in the
// worker. A lease would block the target until then, and might be over when the task begins.
func (a *Arrival) early() bool {
	return a.Decision.NotBefore.After(a.since) && !a.tried && !a.from.get && !a.from.stream && !a.from.cancelled
}

// postpone keeps a delivery out of its line until it is due.
func (h *held) postpone(a *Arrival) {
	due := a.Decision.NotBefore
	a.since = due
	i := sort.Search(len(h.later), func(i int) bool { return h.later[i].since.After(due) })
	h.later = slices.Insert(h.later, i, a)
}

// admitDue moves the deliveries whose time has come into their lines.
func (s *Session) admitDue(ch *Channel, now time.Time) {
	for h := &ch.held; len(h.later) > 0 && !now.Before(h.later[0].since) && len(h.queue) <= maxDue; {
		a := next(&h.later)
		a.delivered = now
		h.queue = append(h.queue, a)
		s.resolve(ch, a)
	}
}
