package leaseclient

import (
	"context"
	"time"
)

// Attempt describes one automatic renewal by a [Keeper], whether or not it succeeded.
type Attempt struct {
	Lease     Lease
	RequestID string
	// Took is how long the renewal request took.
	Took time.Duration
	// Err is nil when the lease was renewed.
	Err error
}

// Renew renews the lease immediately, at a worker's request, and updates the Keeper with the new
// expiry time. It never revives a lease that the Keeper has reported as lost. For a lost lease,
// Renew succeeds only if call is a retry of an earlier renewal, and then returns the original
// result.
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
		// The lease was reported as lost while the renewal was in flight, and must remain lost.
		return nil, &Error{Code: CodeLost, Op: "renew"}
	}
	return r, nil
}

// expiryAfterRenewal returns the lease's new expiry time on the local boot clock. If the renewal's
// reply arrived after end, the previous expiry time, it first checks with the lease store that the
// lease is still active.
func (k *Keeper) expiryAfterRenewal(ctx context.Context, r *Renewed, end time.Duration) (time.Duration, error) {
	if k.opts.Clock.Boot() < end {
		return localExpiry(r.Lease.ExpiresAt, r.Now, r.Sent), nil
	}
	return k.confirmActive(ctx, r.Lease)
}

// checkAdopted is called instead of a renewal for a lease that another process renews. It reads the
// lease's state and expiry time from the lease store, and marks the lease as lost if it is no
// longer active.
func (k *Keeper) checkAdopted(ctx context.Context, l Lease) error {
	in, err := k.inspect(ctx, l)
	if CodeOf(err) == CodeNotFound {
		return &Error{Code: CodeLost, Op: "inspect adopted lease", Err: err}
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

// renewInGoroutine renews the lease in a short-lived goroutine and waits for the result. A request
// needs a large stack, which thousands of long-lived Keeper goroutines would otherwise each retain.
// The wait ends when the lease expires, so a slow lease store can't delay reporting the lease as
// lost.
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
var errExpiredBeforeReply = &Error{Code: CodeOutcomeUnknown, Op: "renew", Detail: "the lease expired before the lease store replied"}

// renew sends one renewal request. Its timeout is derived from end, the lease's expiry time on the
// local boot clock.
func (k *Keeper) renew(ctx context.Context, l Lease, end time.Duration) error {
	// Limit the request to half of the time remaining before the lease's safety margin begins,
	// which leaves time for a retry if the lease store doesn't reply.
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

// extend records the result of a renewal, unless the lease has already been marked as lost. It
// reports whether the lease is still held.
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

// confirmActive checks with the lease store that l is still the active lease, and returns its
// expiry time on the local boot clock.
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

// inspect reads the current record of l from the lease store, even if the lease is no longer
// active.
func (k *Keeper) inspect(ctx context.Context, l Lease) (*Inspected, error) {
	return k.opts.Store.Inspect(ctx, InspectRequest{LeaseID: l.LeaseID, Deadline: time.Now().Add(minMargin)})
}
