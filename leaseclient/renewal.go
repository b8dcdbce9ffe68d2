package leaseclient

import (
	"context"
	"time"
)

// Attempt is one renewal that a keeper made by itself.
type Attempt struct {
	Lease     Lease
	RequestID string
	// Took is the time until the reply.
	Took time.Duration
	// Err is nil when the lease was renewed.
	Err error
}

// Renew extends the lease at once, at a worker's request, and the keeper continues from
// the result. It never revives a lease that the keeper has reported as lost. In that
// case only a repeated request succeeds, with its first result.
func (k *Keeper) Renew(ctx context.Context, call Call) (*Renewed, error) {
	if k.isWatchOnly() {
		return nil, errAcquirerOnly("renew")
	}
	l, end := k.snapshot()
	lost := k.Loss().Reason != ""
	call.Repeated = call.Repeated || lost
	r, err := k.opts.Store.Renew(ctx, RenewRequest{
		Call: call, Identity: l.Identity, LeaseID: l.LeaseID, PrincipalID: l.PrincipalID,
		InstanceID: l.InstanceID, Token: l.Token,
	})
	switch {
	case err != nil && lost && CodeOf(err) == CodeNotFound:
		return nil, &Error{Code: CodeLost, Op: "renew"}
	case err != nil:
		if CodeOf(err) == CodeLost {
			k.markLost(LossRenewalRejected, err)
		}
		return nil, err
	case r.Replayed:
		return r, nil
	}
	granted, err := k.expiryAfterRenewal(ctx, r, end)
	if err != nil {
		return nil, err
	}
	if !k.extend(r.Lease, granted) {
		// The loss was reported to the worker while the reply was in flight.
		return nil, &Error{Code: CodeLost, Op: "renew"}
	}
	return r, nil
}

// expiryAfterRenewal returns the local expiry after a renewal. If the reply arrived after the
// previous expiry, an inspection must first confirm that the lease is still active.
func (k *Keeper) expiryAfterRenewal(ctx context.Context, r *Renewed, end time.Duration) (time.Duration, error) {
	if k.opts.Clock.Boot() < end {
		return localExpiry(r.Lease.ExpiresAt, r.Now, r.Sent), nil
	}
	return k.confirmActive(ctx, r.Lease)
}

// checkAdopted replaces the renewal for an adopted lease: it reads the state and the
// expiry, which the acquirer maintains.
func (k *Keeper) checkAdopted(ctx context.Context, l Lease) error {
	in, err := k.inspect(ctx, l)
	if CodeOf(err) == CodeNotFound {
		return &Error{Code: CodeLost, Op: "look at adopted lease", Err: err}
	}
	if err != nil {
		return err
	}
	switch in.Lease.State {
	case StateActive:
		k.extend(in.Lease, localExpiry(in.Lease.ExpiresAt, in.Now, in.Sent))
		return nil
	case StateRevoked:
		k.markLost(LossRevoked, nil)
	case StateReleased:
		k.markLost(LossReleased, nil)
	default:
		k.markLost(LossExpired, nil)
	}
	return nil
}

// renewInGoroutine runs a renewal in its own goroutine and waits for it, so that thousands of
// keepers do not each keep the large stack of a request. It waits only until the lease
// expires, so a slow store cannot delay the report of the loss.
func (k *Keeper) renewInGoroutine(ctx context.Context, l Lease, end time.Duration) error {
	done := make(chan error, 1)
	k.renewals.Go(func() { done <- k.renew(ctx, l, end) })
	for {
		left := end - k.opts.Clock.Boot()
		if left <= 0 {
			return errExpiredBeforeReply
		}
		t := time.NewTimer(min(left, maxSleep))
		select {
		case err := <-done:
			t.Stop()
			return err
		case <-t.C:
		}
	}
}

// errExpiredBeforeReply means that the lease expired before the reply to its renewal arrived.
var errExpiredBeforeReply = &Error{Code: CodeOutcomeUnknown, Op: "renew", Detail: "the lease ended before the answer came"}

// renew sends one renewal, bounded by the local end of the lease.
func (k *Keeper) renew(ctx context.Context, l Lease, end time.Duration) error {
	// An attempt may use half of the time left before the margin, so that there is time
	// for another if the store does not reply.
	left := end - Margin(l.TTL()) - k.opts.Clock.Boot()
	wait := max(left/2, minMargin/2)
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	if k.isWatchOnly() {
		return k.checkAdopted(ctx, l)
	}
	call, start := Call{RequestID: NewID("request"), Deadline: time.Now().Add(wait)}, k.opts.Clock.Boot()
	r, err := k.opts.Store.Renew(ctx, RenewRequest{
		Call: call, Identity: l.Identity, LeaseID: l.LeaseID, PrincipalID: l.PrincipalID,
		InstanceID: l.InstanceID, Token: l.Token, Once: true,
	})
	if k.opts.OnAttempt != nil {
		a := Attempt{Lease: l, RequestID: call.RequestID, Took: k.opts.Clock.Boot() - start, Err: err}
		if err == nil {
			a.Lease = r.Lease
		}
		k.opts.OnAttempt(a)
	}
	if err != nil {
		return err
	}
	granted, err := k.expiryAfterRenewal(ctx, r, end)
	if err != nil {
		return err
	}
	k.extend(r.Lease, granted)
	return nil
}

// extend stores the result of a renewal, and reports whether the lease is still held.
func (k *Keeper) extend(l Lease, end time.Duration) bool {
	k.mu.Lock()
	held := !k.isLost
	if held {
		k.lease = l
		k.expiry = max(k.expiry, end)
	}
	k.mu.Unlock()
	if held && k.opts.OnRenewed != nil {
		k.opts.OnRenewed(l)
	}
	return held
}

// confirmActive asks the store whether a lease is still the current one, and returns
// its local end.
func (k *Keeper) confirmActive(ctx context.Context, l Lease) (time.Duration, error) {
	in, err := k.inspect(ctx, l)
	if err != nil {
		return 0, err
	}
	if in.Lease.LeaseID != l.LeaseID || in.Lease.Token != l.Token || in.Lease.State != StateActive {
		return 0, &Error{Code: CodeLost, Op: "confirm renewal"}
	}
	return localExpiry(in.Lease.ExpiresAt, in.Now, in.Sent), nil
}

// inspect reads the record of a lease in any state.
func (k *Keeper) inspect(ctx context.Context, l Lease) (*Inspected, error) {
	return k.opts.Store.Inspect(ctx, InspectRequest{LeaseID: l.LeaseID, Deadline: time.Now().Add(minMargin)})
}
