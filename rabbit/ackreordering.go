package rabbit

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// amqplib 0.10.9 keeps a buffer for each channel, and writes one piece of each buffer in turn (lib/mux.js). So an
// acknowledgement overtakes the messages that the program has published before on another channel.
const (
	interleavingClient = "amqplib"
	// initialQuietPeriod is how long such an acknowledgement waits for a sign of further messages.
	initialQuietPeriod = 5 * time.Millisecond
	// fullQuietPeriod is how long the connection must be idle after such a sign. The idle times add up, so that a steady publisher
	// cannot hold an acknowledgement back.
	fullQuietPeriod = 100 * time.Millisecond
)

// ackReordering finds out whether a worker waits for its confirms before it acknowledges. Such a worker has no message left to
// send, so the messages around its acknowledgement are those of other jobs.
//
// Without confirms on the second channel, a job keeps its lease until the connection has been quiet for initialQuietPeriod. If messages
// follow, the job keeps its lease for up to fullQuietPeriod of idle time and sendBuffer bytes. On a channel with confirms, these waits
// begin once proven is set.
type ackReordering struct {
	// endingLeases has the leases that end with the acknowledgements that are being decided.
	endingLeases []string
	// acksBeforeConfirm is set once the worker has acknowledged a job before the confirm of a message under that job's lease.
	acksBeforeConfirm bool
}

// recordUnconfirmed records a message that the worker has no confirm for.
func (o *ackReordering) recordUnconfirmed(m *session.Message) {
	o.acksBeforeConfirm = o.acksBeforeConfirm || m.Fenced() && !m.Ack && slices.Contains(o.endingLeases, m.Accepted.Stamp.LeaseID)
}

// ackMayHaveOvertaken reports whether the first acknowledgement of a job, commands[ack], may have overtaken messages on its own
// connection. quiet is how long to wait for messages that have not begun.
func (l *loop) ackMayHaveOvertaken(commands []command, ack int) (quiet time.Duration, may bool) {
	if ack < 0 || l.opts.Observe != nil {
		return 0, false
	}
	commands = commands[ack:]
	amid := slices.ContainsFunc(commands, func(cmd command) bool { return cmd.partialChannel != 0 })
	if l.product != interleavingClient {
		return 0, amid
	}
	unawaited := func(ch *session.Channel) bool { return l.reordering.acksBeforeConfirm || !ch.Confirms() }
	if quiet = l.quietPeriodFor(commands, unawaited); quiet > 0 {
		return quiet, true
	}
	if l.quietPeriodFor(commands, (*session.Channel).Confirms) == 0 {
		return 0, amid
	}
	var acks []wire.Frame
	for _, cmd := range commands {
		if cmd.isAckOrReject() {
			acks = append(acks, cmd.frame)
		}
	}
	l.reordering.endingLeases = l.dispatch.EndingLeases(acks)
	l.session.EachUnconfirmed(l.reordering.recordUnconfirmed)
	return 0, true
}

// quietPeriodFor returns the wait that the messages around an acknowledgement, commands[0], call for. Only the messages of
// channels that match a predicate count.
func (l *loop) quietPeriodFor(commands []command, counts func(*session.Channel) bool) time.Duration {
	onOtherChannel := func(id, own uint16) bool {
		ch := l.session.Channel(id) // nil if channel.open is among the commands
		return id != 0 && id != own && (ch == nil || counts(ch))
	}
	continues := func(cmd command) bool {
		own := commands[0].channel
		return cmd.publish != nil && onOtherChannel(cmd.channel, own) || onOtherChannel(cmd.partialChannel, own)
	}
	mayContinue := func(cmd command) bool {
		other := l.session.Channel(cmd.prevPublishChannel)
		if !cmd.isAckOrReject() || other == nil || !onOtherChannel(cmd.prevPublishChannel, cmd.channel) {
			return false
		}
		return !other.Confirms() || l.reordering.acksBeforeConfirm || l.session.Unconfirmed() > 0 || l.intake.hasUndecided()
	}
	switch {
	case slices.ContainsFunc(commands, continues):
		return fullQuietPeriod
	case slices.ContainsFunc(commands, mayContinue):
		return initialQuietPeriod
	}
	return 0
}

// awaitOvertaken decides the messages that an acknowledgement may have overtaken; see [loop.awaitOwnPublishes]. If one of them
// proves that the worker does not wait for its confirms, further ones may follow.
func (l *loop) awaitOvertaken(quiet time.Duration, yield func() bool) {
	l.awaitOwnPublishes(quiet, yield)
	o := &l.reordering
	justDetected := o.acksBeforeConfirm && len(o.endingLeases) > 0
	if o.endingLeases = nil; justDetected {
		l.awaitOwnPublishes(fullQuietPeriod, yield)
	}
}

// recordPositions records where commands were read among the messages of the connection.
func (a *assembler) recordPositions(commands []command) {
	var incomplete uint16
	for incomplete = range a.open {
		break
	}
	for i := range commands {
		cmd := &commands[i]
		cmd.partialChannel, cmd.prevPublishChannel, a.lastPublishChannel = incomplete, a.lastPublishChannel, 0
		if cmd.publish != nil {
			a.lastPublishChannel = cmd.channel
		}
	}
}
