package dev

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

// Gate is a [fence.Gate] that shows leases and accepted writes on a console, and revokes leases on request.
type Gate struct {
	fence.Gate
	console *Console
	store   leaseclient.Invalidator
	// ticket is the path of a [TicketFile] while the lease of the next write is to be revoked.
	ticket atomic.Pointer[string]

	mu   sync.Mutex
	held map[string]heldLease
}

// heldLease is a lease of the sidecar.
type heldLease struct {
	ref   leaseclient.Ref
	since time.Time
	// ended is closed when the sidecar knows that the lease has ended.
	ended chan struct{}
}

// NewGate wraps a gate.
func NewGate(inner fence.Gate, console *Console, store leaseclient.Invalidator) *Gate {
	return &Gate{Gate: inner, console: console, store: store, held: map[string]heldLease{}}
}

// Lease shows a lease that was acquired, or that has ended for a reason.
func (g *Gate) Lease(ref leaseclient.Ref, ended leaseclient.LossReason) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if l, known := g.held[ref.LeaseID]; known {
		close(l.ended)
		delete(g.held, ref.LeaseID)
	}
	switch ended {
	case "":
		g.held[ref.LeaseID] = heldLease{ref, g.console.now(), make(chan struct{})}
		g.noteToken(ref)
		g.console.Say("lease", "acquired "+nameOf(ref))
	case leaseclient.LossReleased, leaseclient.LossShuttingDown:
		g.console.Say("lease", "released "+nameOf(ref))
	default:
		g.console.Say("lease", fmt.Sprintf("LOST %s: %s", nameOf(ref), ended))
	}
}

// noteToken records the token of a lease before a document can get it.
func (g *Gate) noteToken(ref leaseclient.Ref) {
	if err := g.console.Tokens.note(ref.Token); err != nil {
		g.console.Say("warn", "a later run may repeat the token of the lease "+nameOf(ref)+": "+err.Error())
	}
}

func nameOf(ref leaseclient.Ref) string {
	return fmt.Sprintf("(target %s, token %d)", ref.Identity.TargetID, ref.Token)
}

// Begin implements [fence.Gate].
func (g *Gate) Begin(ctx context.Context, ref leaseclient.Ref, commits []leaseclient.Commit) ([]*fence.Accepted, error) {
	g.noteToken(ref)
	if g.takeTicket() {
		if err := g.revoke(ctx, ref); err != nil {
			g.console.Say("warn", "the lease "+nameOf(ref)+" was not revoked: "+leaseclient.AsError(err).Public())
		} else {
			g.awaitEnd(ctx, ref)
		}
	}
	accepted, err := g.Gate.Begin(ctx, ref, commits)
	for _, a := range accepted {
		kind, subject := describe(a.Commit)
		g.console.Say(kind, subject+" "+nameOf(ref))
	}
	return accepted, err
}

// End implements [fence.Gate].
func (g *Gate) End(a *fence.Accepted, outcome leaseclient.Outcome) {
	if outcome == leaseclient.OutcomeRefused {
		_, subject := describe(a.Commit)
		g.console.Say("failed", subject+" had its lease, but was not stored")
	}
	g.Gate.End(a, outcome)
}

// Pool has every acknowledgement go through the gate, so that the console shows it.
type Pool struct{ jobs.Pool }

// Finish implements [jobs.Pool].
func (Pool) Finish(context.Context, string) bool { return false }

// describe returns the kind of a commit and its destination, in words.
func describe(c leaseclient.Commit) (kind, subject string) {
	if c.Kind == leaseclient.KindDocument {
		path, _ := url.PathUnescape(c.Target) // the adapter has escaped it
		return "write", path
	}
	exchange, key, _ := strings.Cut(c.Target, " ")
	if exchange == "acknowledgement" {
		return "ack", "queue " + key
	}
	return "publish", fmt.Sprintf("exchange %q, routing key %q", exchange, key)
}
