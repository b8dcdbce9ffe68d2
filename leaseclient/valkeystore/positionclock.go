package valkeystore

import "time"

// storeMicros converts a local time to microseconds on the Valkey server's clock, so that delivery
// times from different sidecars can be compared.
func (s *Store) storeMicros(t time.Time) int64 {
	return s.positionAnchor().micros(t)
}

const (
	// anchorSlack is how inaccurate a clockAnchor may become before it is replaced. pinnedSlack is
	// the larger tolerance that applies while the anchor is pinned by [Store.pinAnchor].
	anchorSlack = 2 * time.Millisecond
	pinnedSlack = 250 * time.Millisecond
	// pinTime is how long [Store.pinAnchor] keeps the conversion between the local clock and the
	// server's clock stable. It equals the longest time that a job can wait in one sidecar.
	pinTime = 15 * time.Minute
)

// clockAnchor pairs a local time with the corresponding time on the Valkey server's clock. It is
// used to convert between the two clocks.
type clockAnchor struct {
	local time.Time
	store time.Duration
	// pinnedUntil is the local time until which the anchor is pinned; see [Store.pinAnchor].
	pinnedUntil time.Time
}

func (a clockAnchor) at(t time.Time) time.Duration { return a.store + t.Sub(a.local) }

func (a clockAnchor) micros(t time.Time) int64 { return max(0, a.at(t).Microseconds()) }

// positionAnchor returns the anchor for converting job delivery times to the server's clock. It
// reuses the same anchor until replies show that it has become inaccurate. The estimated clock
// offset changes with every reply, so using the latest estimate could reorder jobs that were
// delivered microseconds apart.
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

// pinAnchor returns the clock anchor (a matching pair of local and server times) for converting a
// requeued job's delivery time. It also pins the anchor: for the next pinTime, the anchor is
// replaced only if it is off by more than pinnedSlack.
//
// The positions of a key's requeued jobs are saved and read back over several calls. Switching
// anchors in between could reorder those jobs, even if the new anchor is more accurate. The
// trade-off is that this process's job positions can be off by up to pinnedSlack relative to other
// processes.
func (s *Store) pinAnchor() clockAnchor {
	s.positionAnchor()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.time.anchor.pinnedUntil = time.Now().Add(pinTime)
	return s.time.anchor
}
