package recovery

import (
	"context"
	"errors"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// Pauses between two attempts at a proof that could not be finished.
const (
	verifyRetryFirst = time.Second
	verifyRetryMax   = time.Minute
)

// Verifier verifies every lock against the registry in the background, after the
// lease store has restarted. An acquisition verifies its own lock, and does not
// wait for the Prover. Use [NewVerifier].
type Verifier struct {
	store   leaseclient.Prover
	events  VerifierEvents
	changed chan struct{}
}

// VerifierEvents are the hooks of a [Verifier]. None may be nil or block.
type VerifierEvents struct {
	// HistoryChanged is called when the store has restarted or failed over.
	HistoryChanged func(shard int)
	// Progress is told how far the proof has come, Done that it is through.
	Progress, Done func(p leaseclient.Proof)
	// Failed is told why it could not be finished; it is begun again, unless the
	// store was found to have forgotten.
	Failed func(err error)
}

// NewVerifier returns a prover. The store may be set later, by [Verifier.SetStore], but
// before Run.
func NewVerifier(e VerifierEvents) *Verifier {
	return &Verifier{events: e, changed: make(chan struct{}, 1)}
}

// SetStore says which store is proved.
func (v *Verifier) SetStore(s leaseclient.Prover) { v.store = s }

// HistoryChanged notes that a shard's server has restarted or failed over. It
// does not block.
func (v *Verifier) HistoryChanged(shard int) {
	v.events.HistoryChanged(shard)
	select {
	case v.changed <- struct{}{}:
	default:
		// A proof that has not begun yet comes after this, too.
	}
}

// Run proves whenever there is reason to, until ctx ends.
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

// verify proves everything, however often it takes.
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
