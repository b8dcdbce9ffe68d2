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
	proveFirst = time.Second
	proveMax   = time.Minute
)

// Prover proves every lock in the background when the lease store has started
// anew. Acquisitions prove their own lock and do not wait for it. Use [NewProver].
type Prover struct {
	store   leaseclient.Prover
	events  ProverEvents
	changed chan struct{}
}

// ProverEvents are told what happens. None is nil; they must not block.
type ProverEvents struct {
	// HistoryChanged is told that the store has started anew.
	HistoryChanged func(shard int)
	// Progress is told how far the proof has come, Done that it is through.
	Progress, Done func(p leaseclient.Proof)
	// Failed is told why it could not be finished; it is begun again, unless the
	// store was found to have forgotten.
	Failed func(err error)
}

// NewProver returns a prover. The store may be set later, by [Prover.Use], but
// before Run.
func NewProver(e ProverEvents) *Prover {
	return &Prover{events: e, changed: make(chan struct{}, 1)}
}

// Use says which store is proved.
func (p *Prover) Use(s leaseclient.Prover) { p.store = s }

// HistoryChanged notes that a shard's server has started anew. It does not block.
func (p *Prover) HistoryChanged(shard int) {
	p.events.HistoryChanged(shard)
	select {
	case p.changed <- struct{}{}:
	default:
		// A proof that has not begun yet comes after this, too.
	}
}

// Run proves whenever there is reason to, until ctx ends.
func (p *Prover) Run(ctx context.Context) {
	for {
		select {
		case <-p.changed:
		case <-ctx.Done():
			return
		}
		p.prove(ctx)
	}
}

// prove proves everything, however often it takes.
func (p *Prover) prove(ctx context.Context) {
	pauses := retry.Backoff{First: proveFirst, Max: proveMax}
	for {
		got, err := p.store.Prove(ctx, p.events.Progress)
		if err == nil {
			p.events.Done(got)
			return
		}
		if ctx.Err() != nil {
			return
		}
		p.events.Failed(err)
		if errors.Is(err, leaseclient.ErrForgotten) || !pauses.Wait(ctx) {
			return
		}
	}
}
