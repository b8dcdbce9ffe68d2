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

// Gate is a [fence.Gate] wrapper for `fencerider dev`. It prints leases and accepted writes on a
// console, and revokes leases on request.
type Gate struct {
	fence.Gate
	console *Console
	store   leaseclient.Invalidator
	// ticket is the path of a [TicketFile] if a request to revoke the next write's lease is
	// pending, and nil otherwise.
	ticket atomic.Pointer[string]

	mu   sync.Mutex
	held map[string]heldLease
}

// heldLease is a lease that the sidecar currently holds.
type heldLease struct {
	ref   leaseclient.Ref
	since time.Time
	// ended is closed when the sidecar learns that the lease has been released or lost.
	ended chan struct{}
}

// NewGate returns a Gate that wraps inner, prints to console, and revokes leases in store.
func NewGate(inner fence.Gate, console *Console, store leaseclient.Invalidator) *Gate {
	return &Gate{Gate: inner, console: console, store: store, held: map[string]heldLease{}}
}

// OnLease prints a lease event on the console. ended is empty if the lease was just acquired.
// Otherwise it is the reason why the lease was released or lost.
func (g *Gate) OnLease(ref leaseclient.Ref, ended leaseclient.LossReason) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if l, known := g.held[ref.LeaseID]; known {
		close(l.ended)
		delete(g.held, ref.LeaseID)
	}
	switch ended {
	case "":
		g.held[ref.LeaseID] = heldLease{ref, g.console.now(), make(chan struct{})}
		g.recordToken(ref)
		g.console.Print("lease", "acquired "+describeLease(ref))
	case leaseclient.LossReleased, leaseclient.LossShuttingDown:
		g.console.Print("lease", "released "+describeLease(ref))
	default:
		g.console.Print("lease", fmt.Sprintf("LOST %s: %s", describeLease(ref), ended))
	}
}

// recordToken saves a lease's fencing token to disk, so that later dev sessions don't reuse it. It
// must be called before the token is stamped on a document.
func (g *Gate) recordToken(ref leaseclient.Ref) {
	if err := g.console.Tokens.record(ref.Token); err != nil {
		g.console.Print("warn", "cannot save the fencing token of the lease "+describeLease(ref)+
			", so a later `fencerider dev` may reuse it: "+err.Error())
	}
}

func describeLease(ref leaseclient.Ref) string {
	return fmt.Sprintf("(key %s, token %d)", ref.Identity.TargetID, ref.Token)
}

// Begin implements [fence.Gate].
func (g *Gate) Begin(ctx context.Context, ref leaseclient.Ref, commits []leaseclient.Commit) ([]*fence.Accepted, error) {
	g.recordToken(ref)
	if g.takeTicket() {
		if err := g.revoke(ctx, ref); err != nil {
			g.console.Print("warn", "the lease "+describeLease(ref)+" was not revoked: "+leaseclient.AsError(err).Public())
		} else {
			g.awaitEnd(ctx, ref)
		}
	}
	accepted, err := g.Gate.Begin(ctx, ref, commits)
	for _, a := range accepted {
		kind, subject := describeCommit(a.Commit)
		g.console.Print(kind, subject+" "+describeLease(ref))
	}
	return accepted, err
}

// End implements [fence.Gate].
func (g *Gate) End(a *fence.Accepted, outcome leaseclient.Outcome) {
	if outcome == leaseclient.OutcomeRefused {
		_, subject := describeCommit(a.Commit)
		g.console.Print("failed", subject+" passed the lease check, but was not stored")
	}
	g.Gate.End(a, outcome)
}

// Pool wraps a [jobs.Pool] to force every job acknowledgement through the gate, so that the console
// prints it.
type Pool struct{ jobs.Pool }

// ReleaseFinished implements [jobs.Pool].
func (Pool) ReleaseFinished(context.Context, string) bool { return false }

// describeCommit returns a commit's kind ("write", "ack" or "publish") and its destination,
// formatted for the console.
func describeCommit(c leaseclient.Commit) (kind, subject string) {
	if c.Kind == leaseclient.KindDocument {
		path, _ := url.PathUnescape(c.Target) // The CouchDB adapter escaped the path, so it is valid.
		return "write", path
	}
	exchange, key, _ := strings.Cut(c.Target, " ")
	if exchange == "acknowledgement" {
		return "ack", "queue " + key
	}
	return "publish", fmt.Sprintf("exchange %q, routing key %q", exchange, key)
}
