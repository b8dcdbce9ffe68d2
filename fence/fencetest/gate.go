// Package fencetest provides fakes, such as a fake [fence.Gate], for unit tests of the CouchDB and
// RabbitMQ proxies. None of it runs in production. Tests of a safety guarantee must run against a
// real Valkey instead of these fakes.
package fencetest

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// Gate is a configurable fake [fence.Gate] that records its calls. The zero value accepts every
// commit, with an arrival bound of five seconds. A Gate is safe for concurrent use, provided that
// its fields are set before the first call.
type Gate struct {
	// Refuse, if set, is called by every Begin. If it returns an error, Begin fails with that
	// error.
	Refuse func(ref leaseclient.Ref, commits []leaseclient.Commit) error
	// Delay, if set, is called at the start of Begin. It may block, but must return once ctx is
	// done.
	Delay func(ctx context.Context, ref leaseclient.Ref)
	// Bound is the arrival bound: how long an accepted commit has to reach its server. Zero means
	// five seconds. A negative value makes every accepted commit overdue immediately.
	Bound time.Duration
	// Prior, if set, returns the outcome of an earlier commit with the same ID.
	Prior func(id string) leaseclient.Outcome
	// Settle, if set, returns the outcome of an abandoned commit. By default, abandoned commits are
	// confirmed.
	Settle func(a *fence.Accepted) leaseclient.Outcome

	mu        sync.Mutex
	begun     [][]leaseclient.Commit
	ended     map[string]leaseclient.Outcome
	abandoned []string
	twice     []string
	seq       int64
}

var _ fence.Gate = (*Gate)(nil)

// SettleBefore does nothing, because this gate has no earlier commits.
func (g *Gate) SettleBefore(context.Context, leaseclient.Ref) error { return nil }

// Begin implements [fence.Gate].
func (g *Gate) Begin(ctx context.Context, ref leaseclient.Ref, commits []leaseclient.Commit) ([]*fence.Accepted, error) {
	if g.Delay != nil {
		g.Delay(ctx, ref)
	}
	if err := ctx.Err(); err != nil {
		return nil, &leaseclient.Error{Code: leaseclient.CodeDeadlineExceeded, Op: "begin", Err: err}
	}
	if g.Refuse != nil {
		if err := g.Refuse(ref, commits); err != nil {
			return nil, err
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.begun = append(g.begun, append([]leaseclient.Commit(nil), commits...))
	bound := g.Bound
	if bound == 0 {
		bound = 5 * time.Second
	}
	clock := leaseclient.SystemClock()
	out := make([]*fence.Accepted, len(commits))
	for i, c := range commits {
		g.seq++
		at := leaseclient.StoreTime(1_750_000_000_000 + g.seq)
		var prior leaseclient.Outcome
		if g.Prior != nil {
			prior = g.Prior(c.ID)
		}
		out[i] = fence.NewAccepted(c, fence.Stamp{
			LockKey: ref.LockKey, LeaseID: ref.LeaseID, Token: ref.Token,
			ExecutionID: ref.ExecutionID, TraceID: cmp.Or(c.TraceID, ref.TraceID), CommitID: c.ID,
			AcceptedAt: at, NotAfter: at.Add(5 * time.Second), ExpiresAt: at.Add(30 * time.Second),
		}, clock, clock.Boot()+bound, prior)
	}
	return out, nil
}

// End implements [fence.Gate].
func (g *Gate) End(a *fence.Accepted, outcome leaseclient.Outcome) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.finish(a.Commit.ID, outcome)
}

// Abandon implements [fence.Gate].
func (g *Gate) Abandon(as ...*fence.Accepted) *fence.Settlement {
	g.mu.Lock()
	defer g.mu.Unlock()
	outcomes := make([]leaseclient.Outcome, len(as))
	for i, a := range as {
		outcomes[i] = leaseclient.OutcomeConfirmed
		if g.Settle != nil {
			outcomes[i] = g.Settle(a)
		}
		g.abandoned = append(g.abandoned, a.Commit.ID)
		g.finish(a.Commit.ID, outcomes[i])
	}
	s, resolve := fence.NewSettlement(len(as))
	resolve(outcomes)
	return s
}

// finish records the outcome of a commit. If the commit already has an outcome, its ID is added to
// g.twice.
func (g *Gate) finish(id string, o leaseclient.Outcome) {
	if g.ended == nil {
		g.ended = make(map[string]leaseclient.Outcome)
	}
	if _, ok := g.ended[id]; ok {
		g.twice = append(g.twice, id)
	}
	g.ended[id] = o
}

// Begun returns the commits of each successful Begin call, in order.
func (g *Gate) Begun() [][]leaseclient.Commit {
	g.mu.Lock()
	defer g.mu.Unlock()
	return append([][]leaseclient.Commit(nil), g.begun...)
}

// Outcome returns the outcome of the commit with the given ID, and whether an outcome was recorded.
func (g *Gate) Outcome(id string) (leaseclient.Outcome, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	o, ok := g.ended[id]
	return o, ok
}

// Abandoned returns the IDs of the commits that were passed to Abandon, in order.
func (g *Gate) Abandoned() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return append([]string(nil), g.abandoned...)
}

// Open returns the IDs of accepted commits that were never passed to End or Abandon, and the IDs of
// commits that were passed more than once. Either indicates a bug in the code under test.
func (g *Gate) Open() (missing, twice []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, batch := range g.begun {
		for _, c := range batch {
			if _, ok := g.ended[c.ID]; !ok {
				missing = append(missing, c.ID)
			}
		}
	}
	return missing, append([]string(nil), g.twice...)
}

// BatchOutcomes returns nil, because this fake records each commit outcome immediately.
func (g *Gate) BatchOutcomes(string) *fence.OutcomeBatch { return nil }
