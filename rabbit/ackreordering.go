package rabbit

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// amqplib 0.10.9 buffers each channel separately, and writes one chunk from each buffer in turn
// (lib/mux.js). An acknowledgement can therefore reach the sidecar ahead of messages that the
// program published earlier on another channel.
const (
	interleavingClient = "amqplib"
	// initialQuietPeriod is how long an acknowledgement from amqplib is delayed, in case messages
	// that were published before it are still to come.
	initialQuietPeriod = 5 * time.Millisecond
	// fullQuietPeriod replaces initialQuietPeriod once more messages have arrived: the
	// acknowledgement then waits until the connection has been idle for this long. Idle time is
	// cumulative, so a steady publisher can't delay the acknowledgement forever.
	fullQuietPeriod = 100 * time.Millisecond
)

// ackReordering detects whether a worker waits for its publisher confirms before it acknowledges a
// job. If it does, the acknowledgement can't overtake the job's own messages, and needs no delay.
//
// If the worker publishes on a second channel without confirms, the sidecar delays the
// acknowledgement until the connection has been idle for initialQuietPeriod. The job keeps its
// lease meanwhile. If more messages arrive, the delay continues. It ends at the latest after
// fullQuietPeriod of idle time, or after sendBuffer bytes have been read.
//
// For a channel with confirms, these delays apply only once acksBeforeConfirm is set.
type ackReordering struct {
	// endingLeases lists the leases that will be released by the acknowledgements currently being
	// processed.
	endingLeases []string
	// acksBeforeConfirm is set once the worker has acknowledged a job while a message published
	// under that job's lease was still unconfirmed.
	acksBeforeConfirm bool
}

// recordUnconfirmed is called for a message that hasn't been confirmed to the worker yet. It sets
// acksBeforeConfirm if the worker has already acknowledged the message's job.
func (o *ackReordering) recordUnconfirmed(m *session.Message) {
	o.acksBeforeConfirm = o.acksBeforeConfirm || m.Fenced() && !m.Ack && slices.Contains(o.endingLeases, m.Accepted.Stamp.LeaseID)
}

// ackMayHaveOvertaken reports whether commands[ack], the first job acknowledgement in commands, may
// have arrived ahead of messages that the worker published earlier on the same connection. quiet is
// how long to wait for messages whose first frame hasn't arrived yet.
func (l *loop) ackMayHaveOvertaken(commands []command, ack int) (quiet time.Duration, may bool) {
	if ack < 0 || l.opts.Observe != nil {
		return 0, false
	}
	commands = commands[ack:]
	midMessage := slices.ContainsFunc(commands, func(cmd command) bool { return cmd.partialChannel != 0 })
	if l.product != interleavingClient {
		return 0, midMessage
	}
	unawaited := func(ch *session.Channel) bool { return l.reordering.acksBeforeConfirm || !ch.Confirms() }
	if quiet = l.quietPeriodFor(commands, unawaited); quiet > 0 {
		return quiet, true
	}
	if l.quietPeriodFor(commands, (*session.Channel).Confirms) == 0 {
		return 0, midMessage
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

// quietPeriodFor returns how long to delay the acknowledgement commands[0]. The delay depends on
// the publishes that arrived on other channels just before or after the acknowledgement. The counts
// function selects which channels to consider.
func (l *loop) quietPeriodFor(commands []command, counts func(*session.Channel) bool) time.Duration {
	onOtherChannel := func(id, own uint16) bool {
		ch := l.session.Channel(id) // nil if the batch's channel.open hasn't run yet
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

// awaitOvertaken reads and processes the messages that an acknowledgement may have overtaken; see
// [loop.awaitOwnPublishes]. If those messages reveal that the worker doesn't wait for its confirms,
// it waits a second time, because more messages may follow.
func (l *loop) awaitOvertaken(quiet time.Duration, yield func() bool) {
	l.awaitOwnPublishes(quiet, yield)
	o := &l.reordering
	justDetected := o.acksBeforeConfirm && len(o.endingLeases) > 0
	if o.endingLeases = nil; justDetected {
		l.awaitOwnPublishes(fullQuietPeriod, yield)
	}
}

// recordPositions sets partialChannel and prevPublishChannel on each command. The loop uses these
// fields to detect an acknowledgement that may have overtaken a message.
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
