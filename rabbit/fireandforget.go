package rabbit

import (
	"errors"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
)

// A worker takes a message without a confirm as sent, and may record that in a document, the mark. A later run that finds
// the mark sends nothing. So such a message is given up only together with its lease, and the mark waits for the message
// (documentwait.go).

// retryPause is the pause before the next Begin of a message without a confirm.
const retryPause = 250 * time.Millisecond

// awaitedStore names the lease store in the status.
const awaitedStore = "the lease store"

// isFireAndForgetChannel reports whether a channel is open, and has neither confirms nor transactions.
func isFireAndForgetChannel(ch *session.Channel) bool {
	return ch != nil && !ch.Ended() && !ch.Transacted() && !ch.Confirms()
}

// lacksConfirm reports whether a command is a publish that must not be refused for a temporary reason.
func (cmd command) lacksConfirm() bool { return cmd.fireAndForget != nil }

// isTemporaryRefusal reports whether the refusal of a Begin is temporary. A full quarantine needs an operator, and so do commits that
// are too many for an empty log. lease_conflict means that the lease has ended.
func isTemporaryRefusal(err error) bool {
	code := leaseclient.CodeOf(err)
	full, isFull := errors.AsType[*leaseclient.LogFullError](err)
	needsOperator := errors.Is(err, leaseclient.ErrQuarantineFull) || isFull && full.Entries == 0
	return code.Info().Retryable && code != leaseclient.CodeConflict && !needsOperator
}

// shouldRetryBegin reports whether the next command of a group gets another Begin in place of its refusal.
func (l *loop) shouldRetryBegin(b *batch, g *group) bool {
	i := g.pending()[0]
	cmd, adm := b.commands[i], &b.admissions[i]
	if !cmd.lacksConfirm() || !isTemporaryRefusal(adm.err) {
		return false
	}
	canBeSent := isFireAndForgetChannel(l.session.Channel(cmd.channel)) && !l.session.BrokerLost()
	return canBeSent && !l.opts.Jobs.BlockIfLost(adm.ref)
}

// mayBorrowLater reports whether a message has failed to borrow its lease for a temporary reason.
func (a *admission) mayBorrowLater() bool {
	return a.err != nil && a.decision.Borrows() && leaseclient.CodeOf(a.err).Info().Retryable
}

// shouldRetryBorrow reports, after a pause, whether a message without a confirm asks for its lease of StarIntel again. That
// lease outlasts an outage of the store, so the mark would pass. The message is the last one of its batch.
// The attempts have no time limit: they end when the store answers, or with the channel.
func (l *loop) shouldRetryBorrow(cmd command, adm *admission) bool {
	if !cmd.lacksConfirm() || !adm.mayBorrowLater() {
		return false
	}
	l.borrowWait.show(l.opts.Jobs, awaitedStore)
	l.awaitWithin(retryPause, func() bool { return false })
	return isFireAndForgetChannel(l.session.Channel(cmd.channel)) && !l.session.BrokerLost()
}
