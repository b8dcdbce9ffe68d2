package session

import (
	"errors"
	"time"

	"github.com/starintel/fencerider/fence"
)

// Bounds of the look-ahead, beside the rule's own. Beyond them the broker sends only what the worker's prefetch allows.
const (
	// firstReach is how many jobs beyond the prefetch are held at once. The number doubles after each reachPause in
	// which the worker stays idle, and starts again when no target was busy for reachMemory.
	firstReach  = 4
	reachPause  = 500 * time.Millisecond
	reachMemory = time.Minute
	// MaxWaitingBytes bounds the held deliveries of a connection that can be overtaken.
	MaxWaitingBytes = 32 << 20
	// maxCounted is the number of counted returns from which a job is not overtaken. A job that overtakes may crash the
	// worker, and a quorum queue counts that against every held job.
	maxCounted = 2
	// maxBarred is how many more targets than its prefetch may wait for lost jobs of the worker. Beyond
	// that, a lost job bars every target, and further jobs would only be kept from other replicas.
	maxBarred = 2
)

// reach is how far a channel looks ahead.
type reach struct {
	doublings int
	// short is since when the worker is idle for want of reach; zero while it is not. used is when a target was last busy.
	short, used time.Time
}

// jobs returns how many jobs of a source may be held beyond the worker's prefetch.
func (r *reach) jobs(from *source) int { return min(firstReach<<r.doublings, from.lookAhead) }

// note takes what a round of credit has found: whether a target is busy, and whether more reach would help.
func (r *reach) note(now time.Time, busy, short bool) {
	if now.Sub(r.used) > reachMemory {
		r.doublings = 0
	}
	if busy {
		r.used = now
	}
	switch {
	case !short:
		r.short = time.Time{}
	case r.short.IsZero():
		r.short = now
	case now.Sub(r.short) >= reachPause:
		r.doublings, r.short = r.doublings+1, time.Time{}
	}
}

// survey is what a channel holds.
type survey struct {
	// held counts the deliveries of each source, and coming those among them that wait for nobody but the worker.
	held, coming map[*source]int
	// waiting counts the deliveries of consumers that wait for somebody else, and consumed all deliveries of consumers.
	waiting, consumed int
	// busy is set when any delivery waits for somebody else, and more when the sidecar may hold further ones.
	busy, more bool
	// short is set when the worker is idle, and a longer reach would help.
	short bool
}

// survey looks at the held deliveries of a channel. Jobs behind the worker's own job of their target keep their
// places in the prefetch: that worker is not idle.
func (s *Session) survey(ch *Channel) *survey {
	h := &ch.held
	v := &survey{held: map[*source]int{}, coming: map[*source]int{}}
	v.more = len(h.later) <= MaxCountdowns && s.heldBytes <= MaxWaitingBytes && len(h.recovering) == 0 && h.paused.IsZero()
	v.more = v.more && !s.full()
	stopped := make(map[line]bool)
	barred := 0
	for _, a := range h.queue {
		waits := a.standing == busy || stopped[a.line]
		if waits && a.line != (line{}) {
			stopped[a.line] = true
		}
		v.count(a.from, waits)
		if a.standing == busy && errors.Is(a.cause, fence.ErrElsewhere) {
			barred++
			v.more = v.more && barred <= int(max(a.from.prefetch, ch.consumers.shared))+maxBarred
		}
		counted := maxCounted
		if a.Decision.Requeue {
			counted = s.worn() // the rule asks for returns
		}
		v.more = v.more && (a.cameBack == 0 || a.cameBack < counted)
	}
	return v
}

// count adds a held delivery.
func (v *survey) count(from *source, waits bool) {
	v.held[from]++
	v.busy = v.busy || waits
	if !waits {
		v.coming[from]++
	}
	if from.get {
		return
	}
	v.consumed++
	if waits {
		v.waiting++
	}
}

// wants reports whether the worker has room for a message of a source that no held one can fill, and whether the
// sidecar may take one.
func (ch *Channel) wants(v *survey, from *source) bool {
	room, held := ch.room(from), v.held[from]
	if room <= v.coming[from]+from.fetching || !v.more {
		return false
	}
	if !from.get && ch.consumers.shared > 0 {
		held = v.consumed
	}
	beyond, reach := held+from.fetching-room, ch.held.reach.jobs(from)
	v.short = v.short || beyond >= reach && reach < from.lookAhead
	return beyond < reach
}
