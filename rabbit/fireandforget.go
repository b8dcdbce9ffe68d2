package rabbit

import (
	"errors"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
)

// A worker that publishes without confirms assumes that the message was sent, and may record that
// in a CouchDB document. A later attempt that finds this record won't send the message again. The
// sidecar therefore keeps retrying a fire-and-forget message until its lease is lost, and makes the
// document write wait for the message (see documentwait.go).

// retryPause is the delay before a fire-and-forget message is retried after a temporary refusal.
const retryPause = 250 * time.Millisecond

// awaitedStore is the text that the job status shows for a wait on the lease store.
const awaitedStore = "the lease store"

// isFireAndForgetChannel reports whether a channel is open and uses neither confirms nor
// transactions.
func isFireAndForgetChannel(ch *session.Channel) bool {
	return ch != nil && !ch.Ended() && !ch.Transacted() && !ch.Confirms()
}

// lacksConfirm reports whether a command is a fire-and-forget publish. The worker won't resend such
// a message, so the sidecar must retry temporary refusals itself.
func (cmd command) lacksConfirm() bool { return cmd.fireAndForget != nil }

// isTemporaryRefusal reports whether a failed Begin call may succeed if it is retried. Three errors
// aren't temporary even though their codes are retryable:
//
//   - The quarantine for undeliverable commits is full. That needs an operator.
//   - The commits wouldn't fit even in an empty commit log. That needs an operator too.
//   - The code is lease_conflict, which means that the lease is no longer held.
func isTemporaryRefusal(err error) bool {
	code := leaseclient.CodeOf(err)
	full, isFull := errors.AsType[*leaseclient.LogFullError](err)
	needsOperator := errors.Is(err, leaseclient.ErrQuarantineFull) || isFull && full.Entries == 0
	return code.Info().Retryable && code != leaseclient.CodeConflict && !needsOperator
}

// shouldRetryBegin reports whether to call Begin again for the next command of g instead of
// refusing it. That applies to a fire-and-forget message that was refused temporarily, while its
// channel is open and its lease isn't lost.
func (l *loop) shouldRetryBegin(b *batch, g *group) bool {
	i := g.pending()[0]
	cmd, adm := b.commands[i], &b.admissions[i]
	if !cmd.lacksConfirm() || !isTemporaryRefusal(adm.err) {
		return false
	}
	canBeSent := isFireAndForgetChannel(l.session.Channel(cmd.channel)) && !l.session.BrokerLost()
	return canBeSent && !l.opts.Jobs.BlockIfLost(adm.ref)
}

// mayBorrowLater reports whether a message failed to borrow a lease because of a temporary error.
// To borrow means to use the existing StarIntel lease that the message's content refers to.
func (a *admission) mayBorrowLater() bool {
	return a.err != nil && a.decision.Borrows() && leaseclient.CodeOf(a.err).Info().Retryable
}

// shouldRetryBorrow reports whether a message without confirms or transactions should try again to
// borrow the StarIntel lease that its content refers to. It pauses before returning true. The
// message is always the last in its batch.
//
// The retries have no time limit, and stop only when the store responds or the channel closes.
// Giving up would be unsafe. A borrowed lease survives a store outage, so the worker could still
// write a document that records the message as sent.
func (l *loop) shouldRetryBorrow(cmd command, adm *admission) bool {
	if !cmd.lacksConfirm() || !adm.mayBorrowLater() {
		return false
	}
	l.borrowWait.show(l.opts.Jobs, awaitedStore)
	l.awaitWithin(retryPause, func() bool { return false })
	return isFireAndForgetChannel(l.session.Channel(cmd.channel)) && !l.session.BrokerLost()
}
