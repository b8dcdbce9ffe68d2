package valkeystore

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// shardTokens is what this client knows about the fencing tokens of one shard. Store.mu guards it.
type shardTokens struct {
	// history identifies the Valkey history (the period between two restarts or failovers) in which
	// this client received its latest grant. grants is how many leases the shard had granted at
	// that point.
	history string
	grants  uint64
	// highest is the highest fencing token that this client has ever received from the shard,
	// including before Valkey restarts.
	highest uint64
	// sent is the boot clock time at which this client requested its latest grant.
	sent time.Duration
	// formatChecked identifies the Valkey history in which checkFormat last passed for the shard.
	// The check is repeated when a restart or failover starts a new history.
	formatChecked string
	// pending is the token reservation that is in progress, or nil if there is none.
	pending *pendingReservation
}

// pendingReservation is a token reservation in progress, which several callers can wait for. err is
// set before done is closed.
type pendingReservation struct {
	done chan struct{}
	err  error
}

// tokensOf returns this client's token state for a shard, creating it if necessary. s.mu must be
// held.
func (s *Store) tokensOf(shard int) *shardTokens {
	if s.shards[shard] == nil {
		s.shards[shard] = &shardTokens{}
	}
	return s.shards[shard]
}

// mayLoseGrant reports whether it is safe for Valkey to lose a newly granted lease in a crash. If
// so, the acquisition doesn't have to wait for the disk. It is safe for a per-job lease if fencing
// tokens are reserved in advance, because the lost token won't be issued again.
func (s *Store) mayLoseGrant(perJob bool, l *layout) bool {
	return perJob && (s.reserver != nil || s.reservesByClock()) && l.format >= reservedFormat
}

// tokenArgs returns the arguments of the acquire script that relate to token reservations.
func (s *Store) tokenArgs(r leaseclient.AcquireRequest, l *layout, shard int) []string {
	idleLocks, replicas := "", 0
	// A per-job lease needs no registry entry if its token comes from a range that was reserved in
	// advance. There is no such range if the registry doesn't support reservations. There is also
	// none if the lock is shared with StarIntel, whose tokens ignore reservations.
	if unreserved := s.opts.Registry != nil && s.reserver == nil; r.Brief && !s.sharesLock(r.Identity) && !unreserved {
		idleLocks = strconv.Itoa(max(1, s.opts.MaxIdleLocks/l.shards))
	}
	if s.mayLoseGrant(r.Brief, l) && !s.opts.AllowVolatile {
		replicas = s.requiredReplicas()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.tokensOf(shard)
	return []string{idleLocks, strconv.Itoa(replicas), t.history, strconv.FormatUint(t.grants, 10)}
}

// grantReport is the shard's token state, as reported in the reply to a successful acquisition.
// history is empty if the shard doesn't reserve tokens.
type grantReport struct {
	history string
	// grants is the total number of leases that the shard has granted. inherited is the value that
	// this count had right after Valkey last restarted or failed over.
	grants, inherited uint64
	ceiling           uint64
}

// recordGrant updates this client's copy of the shard's grant count, and raises an alert if the
// count shows that Valkey lost grants in a restart. It also starts the next token reservation
// before the current reservation runs out.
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
		s.alertHealed(call{op: c.op}, "shard %d lost at least its last %d lease grants, "+
			"along with any undelivered writes under those leases",
			shard, before.grants-r.inherited)
	}
	if s.reserver != nil && r.ceiling-token < reservationWindow/2 && r.ceiling < leaseclient.MaxToken {
		s.startReservation(a.layout, shard, r.ceiling+1)
	}
}

// sameGeneration reports whether two Valkey history IDs belong to the same namespace generation,
// which means that there was no recovery between them.
func sameGeneration(a, b string) bool {
	first, _, _ := strings.Cut(a, "-")
	return strings.HasPrefix(b, first+"-")
}

// awaitTokens starts a reservation that covers token, or joins the reservation already in progress,
// and waits for it to finish. The caller should then retry its script.
func (s *Store) awaitTokens(ctx context.Context, l *layout, shard int, token uint64) error {
	p := s.startReservation(l, shard, token)
	if p == nil {
		return errors.New("the lease store client is closed")
	}
	select {
	case <-p.done:
		return p.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// startReservation returns the shard's token reservation in progress, starting one in the
// background if necessary. The reservation isn't tied to the caller's context, because other calls
// may be waiting for it too. The result is nil if the store is closed and no reservation is in
// progress.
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
