package why

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// A job counts as having just started for twice as long as the key's recent healthy jobs took, but
// within these bounds. The bounds are short, because an operator may want to stop a healthy job, too.
const (
	minJustStarted = 1500 * time.Millisecond
	maxJustStarted = 30 * time.Second
)

// hasJustStarted reports whether the lock is held by a job that has only just started, and that shows
// no sign of trouble.
func (l Lock) hasJustStarted() bool {
	h := l.Holder
	if h == nil || h.Other || h.Unrenewed || l.Failing != nil || len(l.Lost) > 0 {
		return false
	}
	usual := minJustStarted
	for _, e := range l.Last {
		if e.State == leaseclient.StateReleased && e.Run == nil && e.Reason == "" {
			usual = max(usual, 2*time.Duration(e.HeldMS)*time.Millisecond)
		}
	}
	if h.HeldMS >= min(usual, maxJustStarted).Milliseconds() {
		return false
	}
	if b, found := l.Blocker(); found {
		return !b.Repeats && !slices.ContainsFunc(l.Attempts, func(a Attempt) bool { return a.blockedByKey != "" })
	}
	// In a burst of short jobs, the holder changes faster than the reports do.
	return h.awaitsReport() && l.waitingJobs() > 0
}
