package valkeystore

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// shardTokens is this client's state for the tokens of one shard. Store.mu guards it.
type shardTokens struct {
	// history names the history of the latest grant that this client has received, and grants is the shard's count
	// of grants at that time.
	history string
	grants  uint64
	// highest is the highest token of those grants, in any history.
	highest uint64
	// sent is the boot time at which the latest grant was requested.
	sent time.Duration
	// formatChecked is the history in which checkFormat last passed for the shard.
	formatChecked string
	// pending is the reservation in flight, or nil.
	pending *pendingReservation
}

// pendingReservation is a reservation that callers wait for. err is set before done is closed.
type pendingReservation struct {
	done chan struct{}
	err  error
}

// tokensOf returns the state of a shard. The caller holds s.mu.
func (s *Store) tokensOf(shard int) *shardTokens {
	if s.shards[shard] == nil {
		s.shards[shard] = &shardTokens{}
	}
	return s.shards[shard]
}

// mayLoseGrant reports whether the server may safely lose a grant, so that the acquisition need not wait for the disk.
func (s *Store) mayLoseGrant(perJob bool, l *layout) bool {
	return perJob && (s.reserver != nil || s.reservesByClock()) && l.format >= reservedFormat
}

// tokenArgs returns the arguments of an acquisition that are about reserved tokens.
func (s *Store) tokenArgs(r leaseclient.AcquireRequest, l *layout, shard int) []string {
	idleLocks, replicas := "", 0
	// A brief lease is exempt from registration only with reserved tokens. That excludes a registry without
	// reservations, and locks that are shared with StarIntel, whose tokens ignore the floor.
	if unreserved := s.opts.Registry != nil && s.reserver == nil; r.Brief && !s.sharesLock(r.Identity) && !unreserved {
		idleLocks = strconv.Itoa(max(1, s.opts.MaxIdleLocks/l.shards))
	}
	if s.mayLoseGrant(r.Brief, l) && !s.opts.AllowVolatile {
		replicas = s.opts.MinReplicas
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.tokensOf(shard)
	return []string{idleLocks, strconv.Itoa(replicas), t.history, strconv.FormatUint(t.grants, 10)}
}

// grantReport is the state of a shard's tokens in the reply to a grant. history is empty if tokens are not
// reserved.
type grantReport struct {
	history string
	// grants counts the grants of the shard. inherited is that count at the start of the history.
	grants, inherited uint64
	ceiling           uint64
}

// recordGrant records the shard's count of grants, and raises an alert if a restart has lost grants. It starts the
// next reservation before the tokens run out.
func (s *Store) recordGrant(c call, a *reply, r grantReport, token uint64) {
	if r.history == "" {
		return
	}
	shard := a.layout.shardOf(c)
	s.mu.Lock()
	t := s.tokensOf(shard)
	before := *t
	t.highest = max(t.highest, token)
	switch {
	case t.history == r.history:
		t.grants, t.sent = max(t.grants, r.grants), max(t.sent, a.sent)
	case a.sent >= t.sent:
		t.history, t.grants, t.sent = r.history, r.grants, a.sent
	}
	restarted := t.history != before.history && sameGeneration(t.history, before.history)
	s.mu.Unlock()
	if restarted && before.grants > r.inherited {
		s.alertHealed(call{op: c.op}, "shard %d has forgotten its last %d grants or more, and the writes under them that had not arrived",
			shard, before.grants-r.inherited)
	}
	if s.reserver != nil && r.ceiling-token < reservationWindow/2 && r.ceiling < leaseclient.MaxToken {
		s.startReservation(a.layout, shard, r.ceiling+1)
	}
}

// sameGeneration reports whether no recovery lies between two histories.
func sameGeneration(a, b string) bool {
	first, _, _ := strings.Cut(a, "-")
	return strings.HasPrefix(b, first+"-")
}

// awaitTokens starts a reservation that covers token, or joins the one in flight, and waits for it. The caller
// then retries its script.
func (s *Store) awaitTokens(ctx context.Context, l *layout, shard int, token uint64) error {
	p := s.startReservation(l, shard, token)
	if p == nil {
		return errors.New("the store is closed")
	}
	select {
	case <-p.done:
		return p.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// startReservation starts a reservation unless one is under way, and returns it. The reservation does not end with
// the call that needs it, since others may wait for it, too. The result is nil when the store is closed.
func (s *Store) startReservation(l *layout, shard int, token uint64) *pendingReservation {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.tokensOf(shard)
	if t.pending != nil || s.closed.Load() {
		return t.pending
	}
	p := &pendingReservation{done: make(chan struct{})}
	t.pending = p
	s.running.Go(func() {
		ctx, cancel := context.WithTimeout(s.ctx, s.opts.CallTimeout)
		defer cancel()
		if s.reserver != nil {
			p.err = s.reserve(ctx, l, shard, token)
		} else {
			p.err = s.reserveByClock(ctx, l, shard)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		t.pending = nil
		close(p.done)
	})
	return p
}
