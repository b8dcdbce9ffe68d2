package recovery

import (
	"context"
	"errors"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// Initial and maximum backoff for retrying a failed verification.
const (
	verifyRetryFirst = time.Second
	verifyRetryMax   = time.Minute
)

// Verifier verifies every lock against the registry in the background after the lease store has
// restarted or failed over. Acquiring a lease doesn't wait for the Verifier, because each
// acquisition verifies its own lock. Create a Verifier with [NewVerifier].
type Verifier struct {
	store   leaseclient.Prover
	events  VerifierEvents
	changed chan struct{}
}

// VerifierEvents holds the callbacks of a [Verifier]. All of them must be set, and they must not
// block.
type VerifierEvents struct {
	// HistoryChanged is called when the store has restarted or failed over.
	HistoryChanged func(shard int)
	// Progress is called as the verification advances, and Done is called when it has completed.
	Progress, Done func(p leaseclient.Proof)
	// Failed is called when a verification fails. The verification is then retried, unless it
	// failed because the lease store has lost data.
	Failed func(err error)
}

// NewVerifier returns a Verifier that has no store yet. Call [Verifier.SetStore] before
// [Verifier.Run].
func NewVerifier(e VerifierEvents) *Verifier {
	return &Verifier{events: e, changed: make(chan struct{}, 1)}
}

// SetStore sets the lease store whose locks are verified.
func (v *Verifier) SetStore(s leaseclient.Prover) { v.store = s }

// HistoryChanged schedules a verification because a shard's server has restarted or failed over. It
// doesn't block.
func (v *Verifier) HistoryChanged(shard int) {
	v.events.HistoryChanged(shard)
	select {
	case v.changed <- struct{}{}:
	default:
		// A verification is already scheduled and hasn't started, so it will cover this restart
		// too.
	}
}

// Run verifies all locks after each call of [Verifier.HistoryChanged], until ctx is done.
func (v *Verifier) Run(ctx context.Context) {
	for {
		select {
		case <-v.changed:
		case <-ctx.Done():
			return
		}
		v.verify(ctx)
	}
}

// verify verifies all locks, retrying with backoff until it succeeds. It gives up if ctx is done or
// the lease store turns out to have lost data.
func (v *Verifier) verify(ctx context.Context) {
	backoff := retry.Backoff{First: verifyRetryFirst, Max: verifyRetryMax}
	for {
		got, err := v.store.Prove(ctx, v.events.Progress)
		if err == nil {
			v.events.Done(got)
			return
		}
		if ctx.Err() != nil {
			return
		}
		v.events.Failed(err)
		if errors.Is(err, leaseclient.ErrForgotten) || !backoff.Wait(ctx) {
			return
		}
	}
}
