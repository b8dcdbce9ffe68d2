package valkeystore

import "time"

// storeMicros converts a local time to microseconds on the store's clock, which all waiters
// share.
func (s *Store) storeMicros(t time.Time) int64 {
	return s.positionAnchor().micros(t)
}

const (
	// anchorSlack is the error above which a clockAnchor is replaced. pinnedSlack applies to a pinned one.
	anchorSlack = 2 * time.Millisecond
	pinnedSlack = 250 * time.Millisecond
	// pinTime is the longest time that a job waits in one sidecar.
	pinTime = 15 * time.Minute
)

// clockAnchor is one moment on the local clock and on the store's.
type clockAnchor struct {
	local time.Time
	store time.Duration
	// pinnedUntil is a local time; see [Store.pinAnchor].
	pinnedUntil time.Time
}

func (a clockAnchor) at(t time.Time) time.Duration { return a.store + t.Sub(a.local) }

func (a clockAnchor) micros(t time.Time) int64 { return max(0, a.at(t).Microseconds()) }

// positionAnchor returns the same anchor until replies prove it wrong. The estimated offset of the clocks changes with each
// reply, and would swap jobs that were delivered microseconds apart.
func (s *Store) positionAnchor() clockAnchor {
	before, now, after := s.opts.Clock.Boot(), time.Now(), s.opts.Clock.Boot()
	s.mu.Lock()
	defer s.mu.Unlock()
	k := &s.time
	at, slack := k.anchor.at(now), anchorSlack
	if now.Before(k.anchor.pinnedUntil) {
		slack = pinnedSlack
	}
	if k.anchor.local.IsZero() || at < before+k.lo-slack || at > after+k.hi+slack {
		k.anchor = clockAnchor{local: now, store: before + k.lo}
	}
	return k.anchor
}

// pinAnchor returns the anchor for the note of a requeued job, and keeps it for pinTime. The notes of a target are written
// and claimed in several calls, so even a better anchor could swap their jobs. In return, this process's places can be
// off by pinnedSlack against those of other processes.
func (s *Store) pinAnchor() clockAnchor {
	s.positionAnchor()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.time.anchor.pinnedUntil = time.Now().Add(pinTime)
	return s.time.anchor
}
