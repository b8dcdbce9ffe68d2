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

// ledger tracks a connection's commits from the time the gate accepts them. A commit leaves the
// ledger when its outcome is recorded, or when it is handed over to settlement (replay from the
// commit log). The ledger is safe for concurrent use, because Begin calls run outside the loop's
// goroutine.
type ledger struct {
	*connParams
	mu sync.Mutex
	// presenceEntries maps each idempotent message to the commit log entry that records its
	// presence queue.
	presenceEntries map[*fence.Accepted]*presenceEntry
	// payloadSizes records the size of each commit payload that the connection holds in memory, and
	// payloadBytes is their sum.
	payloadSizes map[*fence.Accepted]int
	payloadBytes atomic.Int64
}

// presenceEntry is an extra commit log entry that names the connection's presence queue, which
// shows other sidecars that the connection is still open.
//
// Most messages carry that name in their own commit payload. An idempotent message can't, because
// its payload must be the same each time the worker sends it. The entry precedes the idempotent
// messages that were accepted with it, and stays in the log until all of them have completed.
type presenceEntry struct {
	a *fence.Accepted
	// open counts the entry's messages whose commits haven't been ended or abandoned yet. abandoned
	// is set if any of the messages was handed over to settlement.
	open      int
	abandoned bool
}

// encodePresenceEntry returns the payload of a [presenceEntry], which is encoded as an
// acknowledgement of zero messages. The worker's RabbitMQ user may not yet be known to have
// permission to publish an idempotent message. For each such message, the payload lists the commit
// ID and the required permission.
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

// begin submits commits that share one lease to the gate. If any of them is idempotent, it may
// prepend a [presenceEntry].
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

// end records a commit's outcome, which removes the commit from the log. If it was the last open
// commit of a presence entry, the entry is ended or handed over to settlement too.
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

// cancel ends the commit of a command that won't be sent. It does nothing if a is nil.
func (g *ledger) cancel(a *fence.Accepted) {
	if a != nil {
		g.end(a, leaseclient.OutcomeCancelled)
	}
}

// finish ends the commit of a message according to the broker's result.
func (g *ledger) finish(e session.MessageResult) {
	if e.Result == session.Nacked && e.Fenced() && e.Tag == 0 {
		g.log.Warn("RabbitMQ nacked a fenced message because a queue is full or has failed; "+
			"the worker was not notified because it does not use publisher confirms",
			zap.String("commit_id", e.Accepted.Commit.ID), zap.String("exchange_and_routing_key", e.Accepted.Commit.Target))
	}
	// Even a nack proves that the user may publish to the exchange, because a nack comes from a
	// queue, after the permission check.
	if e.Permission != "" {
		g.opts.Replayer.Permissions.Record(e.Permission, e.Result != session.Refused)
	}
	if e.Fenced() {
		g.end(e.Accepted, e.Outcome())
	}
}

// abandon hands unconfirmed messages over to settlement (replay from the commit log), in order. It
// then hands over each [presenceEntry] that has no open messages left. connOpen is true if only the
// messages' channels have closed and the connection is still open.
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
		g.log.Warn("RabbitMQ did not confirm some accepted messages; "+
			"settlement will replay them from the commit log", zap.Int("messages", len(messages)))
		g.opts.Gate.Abandon(append(messages, presenceEntries...)...)
	}
}

// handOver prepares a [presenceEntry] for settlement (replay from the commit log), and returns its
// commit. The entry is settled after its messages, so that other sidecars still find it in the log
// if this process crashes partway through. This process doesn't need the entry itself, because its
// replayer already knows each message's presence queue.
func (g *ledger) handOver(n *presenceEntry) *fence.Accepted {
	g.opts.Replayer.SetMetadata(n.a.Commit.ID, settle.Metadata{})
	return n.a
}

// untrack stops counting a commit's payload toward memory use, and detaches the commit from its
// presence entry. It returns the entry if this was the entry's last open commit, and nil otherwise.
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
