package rabbit

import (
	"slices"
	"strconv"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// This file handles channels that both consume jobs and use transactions. The sidecar must be able
// to requeue a job at any time, but on such a channel a requeue takes effect only with a tx.commit.
// The sidecar's tx.commit must not include any part of the worker's open transaction. The sidecar
// therefore holds the worker's acknowledgements, like its publishes, until the worker commits, and
// simply drops them on tx.rollback. Until the commit, the jobs count as being at the worker and
// keep their leases.
//
// At tx.commit, the acknowledgements are handled in one of two ways:
//
//   - If the transaction has no publishes, they are checked as on any other channel. They may
//     belong to different keys, and a job that must be retried stays in the sidecar. If one of them
//     has an unknown delivery tag, the channel is closed before any of them is accepted.
//   - If the transaction has publishes, the store must accept the acknowledgements and the
//     publishes together, under one lease. If it can't, the channel is closed, and the broker rolls
//     the transaction back.

// openTransactions holds, by channel, the acknowledgements that are waiting for tx.commit. Every
// channel on which the worker has sent tx.select has an entry, which may be empty. The map is
// updated as commands are read, so it runs ahead of the session's state.
type openTransactions map[uint16][]command

// deferAcks removes transactional acknowledgements from newly read commands, and reinserts them
// immediately before their tx.commit. Channels that have never delivered a job aren't affected.
func (l *loop) deferAcks(read []command) []command {
	selects := func(cmd command) bool { return cmd.method == wire.TxSelect }
	if len(l.transactions) == 0 && !slices.ContainsFunc(read, selects) {
		return read
	}
	out := make([]command, 0, len(read))
	for _, cmd := range read {
		acks, transacted := l.transactions[cmd.channel]
		switch {
		case selects(cmd):
			l.transactions[cmd.channel] = acks
		case !transacted:
		case cmd.method == wire.ChannelOpen, cmd.method == wire.ChannelClose, cmd.method == wire.ChannelCloseOK:
			delete(l.transactions, cmd.channel)
		case cmd.method == wire.TxRollback:
			l.transactions[cmd.channel] = nil
		case cmd.isRecover() && len(acks) > 0:
			acks[0].recovered = true
		case cmd.method == wire.TxCommit && len(acks) > 0:
			l.transactions[cmd.channel] = nil
			out = append(append(out, commitPlaceholder(cmd.channel)), acks...)
			cmd.deferred = true
		case cmd.isAckOrReject() && len(acks) >= dispatch.MaxUnacked:
			l.transactions[cmd.channel] = nil
			cmd = refusedCommit(cmd.channel, &leaseclient.Error{
				Code: leaseclient.CodeTooLarge, Op: "transaction",
				Detail: "a transaction may have at most " + strconv.Itoa(dispatch.MaxUnacked) + " acknowledgements",
			})
		case cmd.isAckOrReject() && l.dispatch.HasHadJobs(cmd.channel):
			cmd.deferred = true
			cmd.lastTag = dispatch.Of(l.session.Channel(cmd.channel)).LastTag()
			l.transactions[cmd.channel] = append(acks, cmd)
			continue
		}
		out = append(out, cmd)
	}
	return out
}

// splitDeferred is like [dispatch.Channel.SplitAck], for an acknowledgement that was held until its
// tx.commit. It covers only the deliveries that the worker had received when it sent the
// acknowledgement. The delivery tag is treated as unknown if it hadn't been assigned by then, or if
// a basic.recover followed.
func splitDeferred(ch *dispatch.Channel, cmd command) []dispatch.AckPart {
	a, err := wire.ParseAcknowledgement(cmd.method, cmd.frame.Payload())
	if err == nil && (cmd.recovered || a.Tag > cmd.lastTag) {
		return []dispatch.AckPart{dispatch.UnknownTag(cmd.frame, a.Tag)}
	}
	if f := ch.LimitAck(cmd.frame, cmd.lastTag); f != nil {
		return ch.SplitAck(f)
	}
	return nil
}

// refuseUnknownTags closes the channel of each transaction without publishes that acknowledges an
// unknown delivery tag. It returns the commands that remain to be decided.
//
// The broker rolls such a transaction back, so its valid acknowledgements must not complete their
// jobs, or later jobs with the same keys would overtake the redeliveries. Once the channel is
// closed, those acknowledgements are dropped and their jobs keep their positions.
func (l *loop) refuseUnknownTags(commands []command) []command {
	failsTransaction := func(cmd command) bool {
		if !cmd.deferred || cmd.ack == nil || !cmd.ack.Unknown {
			return false
		}
		ch := l.session.Channel(cmd.channel)
		return ch != nil && !ch.Ended() && !ch.HasUncommitted()
	}
	for {
		i := slices.IndexFunc(commands, failsTransaction)
		if i < 0 {
			return commands
		}
		// Move the refusal ahead of its own transaction's acknowledgements, but of nothing else.
		first := i
		for first > 0 && commands[first-1].deferred && commands[first-1].channel == commands[i].channel {
			first--
		}
		l.decide(commands[:first])
		l.decide(commands[i : i+1])
		commands = slices.Concat(commands[first:i], commands[i+1:])
	}
}

// inTransaction reports whether a command was sent on a channel in transaction mode.
func (l *loop) inTransaction(cmd command) bool {
	ch := l.session.Channel(cmd.channel)
	return ch != nil && ch.Transacted()
}

// commitPlaceholder returns a no-op command that stands in for a delayed tx.commit when a [barrier]
// counts commands. The real tx.commit is queued behind its transaction's acknowledgements, and
// those wait for the publishes and commits of other connections. Without the placeholder, two
// connections that commit at the same time would wait for each other forever.
func commitPlaceholder(channel uint16) command {
	return command{channel: channel, method: wire.TxCommit, placeholder: true}
}

// refusedCommit returns a synthetic tx.commit that makes the channel's open transaction fail with
// cause.
func refusedCommit(channel uint16, cause error) command {
	return command{channel: channel, method: wire.TxCommit, deferred: true, dropErr: cause}
}

// errStaleTransaction returns the error for a transaction that publishes messages and also
// acknowledges a job that has lost its lease. The sidecar has already requeued that job, so
// committing would apply the publishes without the acknowledgement.
func errStaleTransaction() error {
	return &leaseclient.Error{
		Code: leaseclient.CodeLost, Op: "transaction",
		Detail: "a job acknowledged in this transaction has lost its lease",
	}
}

// endCommittedJobs finishes the jobs that were acknowledged in a transaction with publishes. Those
// jobs keep their leases until this call, which comes after the store has accepted or refused the
// transaction.
func (l *loop) endCommittedJobs(ch *session.Channel, accepted bool) {
	for _, ackGroup := range l.committingAcks {
		if accepted {
			completeAttempts(ackGroup)
		} else {
			ackGroup.MarkDropped()
		}
		l.dispatch.Done(ackGroup)
	}
	l.committingAcks = nil
	dispatch.Of(ch).EndTransaction(false)
	l.advance(ch)
}
