package rabbit

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
)

// ledger tracks the commits of a connection: it begins each one at the gate, and ends or abandons it. It is safe for
// concurrent use, because Begins run outside the loop's goroutine.
type ledger struct {
	*connParams
	mu sync.Mutex
	// presenceEntries has, for each repeatable message, the commit log entry that names its presence queue.
	presenceEntries map[*fence.Accepted]*presenceEntry
	// payloadSizes has the sizes of the effects that the connection holds, and payloadBytes their sum.
	payloadSizes map[*fence.Accepted]int
	payloadBytes atomic.Int64
}

// presenceEntry is an entry of the commit log that names a connection's presence queue for repeatable messages. The effect
// of such a message must be the same each time that its worker sends it, so the effect cannot contain the name itself. The
// entry precedes the messages that were accepted with it, and stays in the log until the last of them has ended.
type presenceEntry struct {
	a *fence.Accepted
	// open counts the messages whose commits were neither ended nor abandoned yet. abandoned is set
	// when one of them was handed over to settlement.
	open      int
	abandoned bool
}

// encodePresenceEntry returns the effect of a presence entry: an acknowledgement of zero messages. The commit id and the
// permission of each repeatable message follow, if its user is not known to have that permission.
func (g *ledger) encodePresenceEntry(queue string, commits []leaseclient.Commit) []byte {
	unverified := make(map[string]string)
	for _, cm := range commits {
		if g.user == "" || cm.Once {
			continue
		}
		if _, m, err := settle.DecodePayload(cm.Effect); err == nil {
			if permission := g.unverifiedPermission(m.Exchange); permission != "" {
				unverified[cm.ID] = permission
			}
		}
	}
	return settle.EncodePresenceEntry(g.vhost, queue, unverified)
}

// begin calls the gate for the commits of one lease. If one of them is repeatable, it may put a presence entry before them.
func (g *ledger) begin(ctx context.Context, ref leaseclient.Ref, queue string, commits []leaseclient.Commit) ([]*fence.Accepted, error) {
	gate := g.opts.Gate
	if queue == "" && g.user == "" || !slices.ContainsFunc(commits, func(cm leaseclient.Commit) bool { return !cm.Once }) {
		return gate.Begin(ctx, ref, commits)
	}
	first := []leaseclient.Commit{{
		ID: leaseclient.NewID("commit"), Kind: leaseclient.KindPublish, Target: "connection " + queue,
		Effect: g.encodePresenceEntry(queue, commits), Once: true,
	}}
	var entry *fence.Accepted
	all := commits
	if len(commits) < session.MaxTxMessages {
		all = slices.Concat(first, commits)
	} else {
		as, err := gate.Begin(ctx, ref, first)
		if err != nil {
			return nil, err
		}
		entry = as[0]
	}
	as, err := gate.Begin(ctx, ref, all)
	switch {
	case err != nil && entry != nil:
		gate.End(entry, leaseclient.OutcomeCancelled)
		return nil, err
	case err != nil:
		return nil, err
	case entry == nil:
		entry, as = as[0], as[1:]
	}
	n := &presenceEntry{a: entry}
	g.mu.Lock()
	defer g.mu.Unlock()
	for i, a := range as {
		if _, prior := a.Prior(); !commits[i].Once && !prior {
			n.open++
			g.presenceEntries[a] = n
		}
	}
	if n.open == 0 {
		gate.End(entry, leaseclient.OutcomeCancelled)
	}
	return as, nil
}

// end ends a commit with its outcome, which removes it from the log. If it was the last commit of a presence entry, that
// entry ends, too.
func (g *ledger) end(a *fence.Accepted, outcome leaseclient.Outcome) {
	g.opts.Gate.End(a, outcome)
	switch n := g.untrack(a, false); {
	case n == nil:
	case n.abandoned:
		g.opts.Gate.Abandon(g.handOver(n))
	default:
		g.opts.Gate.End(n.a, leaseclient.OutcomeCancelled)
	}
}

// cancel ends the commit of a command that is not sent. a may be nil.
func (g *ledger) cancel(a *fence.Accepted) {
	if a != nil {
		g.end(a, leaseclient.OutcomeCancelled)
	}
}

// finish ends the commit of a message according to the broker's result.
func (g *ledger) finish(e session.MessageResult) {
	if e.Result == session.Nacked && e.Fenced() && e.Tag == 0 {
		g.log.Warn("RabbitMQ has rejected an accepted message, since a queue is full or has failed; "+
			"its worker has not asked for confirms and is not told",
			zap.String("commit_id", e.Accepted.Commit.ID), zap.String("exchange_and_routing_key", e.Accepted.Commit.Target))
	}
	// Even a nack shows that the user has the permission, because only a queue sends one.
	if e.Permission != "" {
		g.opts.Replayer.Permissions.Record(e.Permission, e.Result != session.Refused)
	}
	if e.Fenced() {
		g.end(e.Accepted, e.Outcome())
	}
}

// abandon hands messages over to settlement, in their order, and then the presence entries that have no open message left.
// lives is set if only the messages' channels have closed, and the connection stays open.
func (g *ledger) abandon(all []*session.Message, presence string, connOpen bool) {
	var messages, presenceEntries []*fence.Accepted
	for _, m := range all {
		switch {
		case !m.Fenced():
			continue
		case connOpen:
			g.opts.Replayer.SetMetadata(m.Accepted.Commit.ID, settle.Metadata{Permission: m.Permission})
		case m.Repeatable:
			g.opts.Replayer.SetMetadata(m.Accepted.Commit.ID, settle.Metadata{Presence: presence, Permission: m.Permission})
		}
		messages = append(messages, m.Accepted)
		if n := g.untrack(m.Accepted, true); n != nil {
			presenceEntries = append(presenceEntries, g.handOver(n))
		}
	}
	if len(messages) > 0 {
		g.log.Warn("accepted messages were not confirmed, they are being settled", zap.Int("messages", len(messages)))
		g.opts.Gate.Abandon(append(messages, presenceEntries...)...)
	}
}

// handOver prepares a presence entry for settlement, and returns its commit. Settlement gets the entry after its messages.
// So if this process dies in between, other sidecars still find the entry before the messages. This process does not need
// the entry: its effector knows the presence queue of each message.
func (g *ledger) handOver(n *presenceEntry) *fence.Accepted {
	g.opts.Replayer.SetMetadata(n.a.Commit.ID, settle.Metadata{})
	return n.a
}

// untrack stops counting a commit's effect, and detaches the commit from its presence entry. It returns the entry if this
// was its last commit, and nil otherwise.
func (g *ledger) untrack(a *fence.Accepted, abandoned bool) *presenceEntry {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.payloadBytes.Add(-int64(g.payloadSizes[a]))
	delete(g.payloadSizes, a)
	n := g.presenceEntries[a]
	if n == nil {
		return nil
	}
	delete(g.presenceEntries, a)
	n.abandoned = n.abandoned || abandoned
	n.open--
	if n.open > 0 {
		return nil
	}
	return n
}
