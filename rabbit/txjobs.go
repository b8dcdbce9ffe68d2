package rabbit

import (
	"slices"
	"strconv"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// A channel can have both jobs and transactions. The sidecar must be able to requeue a job at any
// time, and on such a channel a requeue takes effect only with a tx.commit. That commit must not
// include anything of the worker's open transaction. So the worker's acknowledgements wait in the
// sidecar until its tx.commit, as its publishes do, and tx.rollback simply drops them. Until the
// commit, the jobs are at the worker and hold their leases.
//
// At the commit, the acknowledgements are decided in one of two ways:
//
//   - Without publishes, they are decided as on any other channel. They may belong to different keys,
//     and a job that needs a rerun stays in the sidecar.
//   - With publishes, the store accepts all of them together with the publishes, under one lease. If
//     that is impossible, the channel is closed, and the broker rolls the transaction back.

// openTransactions has the acknowledgements that wait for tx.commit. It has an entry, which may be
// empty, for each channel number on which the worker has sent tx.select. It follows the commands as
// they are read, and so is ahead of the session.
type openTransactions map[uint16][]command

// deferAcks removes the acknowledgements of transactions from newly read commands, and puts them
// directly before their tx.commit. It leaves channels alone that have never had a job.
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

// splitDeferred is [dispatch.Channel.SplitAck] for an acknowledgement that has waited for its
// tx.commit. It covers only the deliveries that the worker had when it sent the acknowledgement. The
// tag is unknown if it was not yet assigned at that time, or if basic.recover has followed.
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

// inTransaction reports whether a command is sent on a channel with transactions.
func (l *loop) inTransaction(cmd command) bool {
	ch := l.session.Channel(cmd.channel)
	return ch != nil && ch.Transacted()
}

// commitPlaceholder returns a command that does nothing, and that barriers count in place of a
// deferred tx.commit. The real commit waits behind its acknowledgements, which wait for the barriers on
// other connections. Two connections that commit at the same time would otherwise wait for each other.
func commitPlaceholder(channel uint16) command {
	return command{channel: channel, method: wire.TxCommit, placeholder: true}
}

// refusedCommit returns a command that refuses the open transaction of a channel.
func refusedCommit(channel uint16, cause error) command {
	return command{channel: channel, method: wire.TxCommit, deferred: true, dropErr: cause}
}

// errStaleTransaction returns the refusal of a transaction that publishes messages and acknowledges a
// job which has lost its lease. The sidecar has requeued that job, so only the publishes would be
// committed.
func errStaleTransaction() error {
	return &leaseclient.Error{
		Code: leaseclient.CodeLost, Op: "transaction",
		Detail: "a job of this transaction has lost its lease",
	}
}

// endCommittedJobs ends the jobs whose acknowledgements were part of a transaction with publishes.
// They keep their leases until the store has accepted or refused that transaction.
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
