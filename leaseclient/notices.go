package leaseclient

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// maxQueued is the maximum number of unread notices per subscriber. On overflow, the queue is
// replaced by a single [Notice] with Gap set, which tells the subscriber that it missed notices.
const maxQueued = 16

// Notices fans out the release and revocation notices from a [Watcher] to the goroutines that are
// interested in each lock, so that a single lease store subscription serves all leases. The zero
// value is ready to use, but delivers no notices until Run is called. Notices is safe for
// concurrent use.
type Notices struct {
	mu   sync.Mutex
	subs map[string]map[*subscription]bool
	// watchingClock is true while WatchClock is running.
	watchingClock atomic.Bool
}

// subscription queues the notices about one lock for one subscriber. The ready channel holds a
// value while there are unread notices, and is never closed.
type subscription struct {
	lockKey string
	ready   chan struct{}

	mu     sync.Mutex
	queued []Notice
}

// Run receives notices from w and distributes them to subscribers until ctx is done.
func (h *Notices) Run(ctx context.Context, w Watcher) error { return w.Watch(ctx, h.publish) }

// WatchClock wakes every [Keeper] when clock jumps ahead of Go's timers, which happens when the
// machine resumes from suspend. It runs until ctx is done. While it is running, Keepers don't poll
// the clock individually. With thousands of leases, that polling would cost more than all of the
// renewals.
func (h *Notices) WatchClock(ctx context.Context, clock Clock) {
	h.watchingClock.Store(true)
	defer h.watchingClock.Store(false)
	tick := time.NewTicker(maxSleep)
	defer tick.Stop()
	last := clock.Boot()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		now := clock.Boot()
		if now-last > 2*maxSleep {
			h.wake()
		}
		last = now
	}
}

// clockWatched reports whether WatchClock is running.
func (h *Notices) clockWatched() bool { return h != nil && h.watchingClock.Load() }

// wake wakes every subscriber without sending it a notice.
func (h *Notices) wake() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, subs := range h.subs {
		for s := range subs {
			select {
			case s.ready <- struct{}{}:
			default:
			}
		}
	}
}

// publish delivers n to the subscribers of its lock. If n.Gap is set, meaning that notices may have
// been missed, publish delivers n to all subscribers.
func (h *Notices) publish(n Notice) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if n.Gap {
		for _, subs := range h.subs {
			for s := range subs {
				s.put(n)
			}
		}
		return
	}
	for s := range h.subs[n.LockKey] {
		s.put(n)
	}
}

// put queues a notice and wakes the subscriber.
func (s *subscription) put(n Notice) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n.Gap || len(s.queued) >= maxQueued {
		s.queued = append(s.queued[:0], Notice{Gap: true})
	} else {
		s.queued = append(s.queued, n)
	}
	select {
	case s.ready <- struct{}{}:
	default:
	}
}

// take removes and returns all queued notices.
func (s *subscription) take() []Notice {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := s.queued
	s.queued = nil
	return out
}

// subscribe returns a subscription to the notices about a lock. If h is nil, the subscription is
// valid but never receives a notice.
func (h *Notices) subscribe(lockKey string) *subscription {
	s := &subscription{lockKey: lockKey, ready: make(chan struct{}, 1)}
	if h == nil {
		return s
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.subs == nil {
		h.subs = make(map[string]map[*subscription]bool)
	}
	if h.subs[lockKey] == nil {
		h.subs[lockKey] = make(map[*subscription]bool)
	}
	h.subs[lockKey][s] = true
	return s
}

func (h *Notices) unsubscribe(s *subscription) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.subs[s.lockKey], s)
	if len(h.subs[s.lockKey]) == 0 {
		delete(h.subs, s.lockKey)
	}
}
