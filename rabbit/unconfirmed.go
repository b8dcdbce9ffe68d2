package rabbit

import (
	"errors"
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// A worker takes a message without a confirm as sent, and may record that in a document, the mark. A later run that finds
// the mark sends nothing. So such a message is given up only together with its lease, and the mark waits for the message
// (marks.go).

// retryPause is the pause before the next Begin of a message without a confirm.
const retryPause = 250 * time.Millisecond

// awaitedStore names the lease store in the status.
const awaitedStore = "the lease store"

// isPlain reports whether a channel is open, and has neither confirms nor transactions.
func isPlain(ch *session.Channel) bool {
	return ch != nil && !ch.Ended() && !ch.Transacted() && !ch.Confirms()
}

// lacksConfirm reports whether a command is a publish that must not be refused for a temporary reason.
func (cmd command) lacksConfirm() bool { return cmd.unconfirmed != nil }

// endsByItself reports whether the refusal of a Begin is temporary. A full quarantine needs an operator, and so do commits that
// are too many for an empty log. lease_conflict means that the lease has ended.
func endsByItself(err error) bool {
	code := leaseclient.CodeOf(err)
	full, isFull := errors.AsType[*leaseclient.LogFullError](err)
	needsOperator := errors.Is(err, leaseclient.ErrQuarantineFull) || isFull && full.Entries == 0
	return code.Info().Retryable && code != leaseclient.CodeConflict && !needsOperator
}

// waitsWithLease reports whether the next command of a group gets another Begin in place of its refusal.
func (l *loop) waitsWithLease(b *batch, g *group) bool {
	i := g.pending()[0]
	cmd, adm := b.commands[i], &b.admissions[i]
	if !cmd.lacksConfirm() || !endsByItself(adm.err) {
		return false
	}
	canBeSent := isPlain(l.session.Channel(cmd.channel)) && !l.session.Lost()
	return canBeSent && !l.opts.Jobs.GiveUp(adm.ref)
}

// awaitAdmission is [loop.awaitBegin], which it repeats for a message without a confirm until that message is accepted, is
// refused for good, or has lost its lease.
func (l *loop) awaitAdmission(b *batch, g *group) {
	if g.withdrawn && slices.ContainsFunc(b.commands, command.lacksConfirm) {
		l.awaitUnblocked() // an alarm may have begun while an earlier message of the batch was waiting
	}
	if l.awaitBegin(b, g); !l.waitsWithLease(b, g) {
		return
	}
	var status shownWait
	status.show(l.opts.Jobs, awaitedStore)
	defer status.hide()
	for again := true; again; again = l.waitsWithLease(b, g) {
		l.makeRoom(b, g)
		g.reset(b)
		for _, i := range g.pending() {
			b.admissions[i].commit.Once = false // the store may have seen the commit
		}
		l.awaitWithin(retryPause, func() bool { return false })
		l.awaitUnblocked()
		b.deadline = l.host.now().Add(l.opts.Timeout)
		l.awaitBegin(b, g)
	}
}

// mayBorrowLater reports whether a message has failed to borrow its lease for a temporary reason.
func (a *admission) mayBorrowLater() bool {
	return a.err != nil && a.decision.Borrows() && leaseclient.CodeOf(a.err).Info().Retryable
}

// borrowsAgain reports, after a pause, whether a message without a confirm asks for its lease of StarIntel again. That
// lease outlasts an outage of the store, so the mark would pass. The message is the last one of its batch.
// The attempts have no time limit: they end when the store answers, or with the channel.
func (l *loop) borrowsAgain(cmd command, adm *admission) bool {
	if !cmd.lacksConfirm() || !adm.mayBorrowLater() {
		return false
	}
	l.borrowWait.show(l.opts.Jobs, awaitedStore)
	l.awaitWithin(retryPause, func() bool { return false })
	return isPlain(l.session.Channel(cmd.channel)) && !l.session.Lost()
}

// noteUnconfirmed follows the modes of the channels, and lists the publishes without a confirm. in.mu must be held.
func (in *intake) noteUnconfirmed(read []command) {
	for i, cmd := range read {
		switch cmd.method {
		case wire.ChannelOpen:
			if in.plain == nil {
				in.plain = make(map[uint16]bool)
			}
			in.plain[cmd.channel] = true
		case wire.ConfirmSelect, wire.TxSelect, wire.ChannelClose, wire.ChannelCloseOK:
			delete(in.plain, cmd.channel)
		case wire.BasicPublish:
			if in.plain[cmd.channel] {
				read[i].unconfirmed = &unconfirmedMessage{publish: cmd.publish, decided: make(chan struct{})}
				in.unconfirmed = append(in.unconfirmed, read[i].unconfirmed)
			}
		}
	}
}

// noteOmittedConfirms records whether a batch has a publish without a confirm that is not known to pass without a lease.
func (in *intake) noteOmittedConfirms(b *batch) {
	for i := range b.admissions {
		if adm := &b.admissions[i]; b.commands[i].unconfirmed != nil && (!adm.free || adm.uncounted != "") {
			in.omitsConfirms.Store(true)
			return
		}
	}
}

// noteDecided ends the wait for a publish without a confirm. m may be nil.
func (in *intake) noteDecided(m *unconfirmedMessage) {
	if m == nil {
		return
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	close(m.decided)
	i := slices.Index(in.unconfirmed, m) // usually zero
	in.unconfirmed[i] = in.unconfirmed[0]
	in.unconfirmed[0], in.unconfirmed = nil, in.unconfirmed[1:]
}
