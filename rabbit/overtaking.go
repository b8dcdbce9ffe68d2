package rabbit

import (
	"slices"
	"time"
)

// amqplib 0.10.9 keeps a buffer for each channel, and writes one piece of each buffer in turn (lib/mux.js). So an
// acknowledgement overtakes the messages that the program has published before on another channel.
const (
	interleavingClient = "amqplib"
	// firstQuiet is how long such an acknowledgement waits for a sign of further messages.
	firstQuiet = 5 * time.Millisecond
	// fullQuiet is how long the connection must be idle after such a sign. The idle times add up, so that a steady publisher
	// cannot hold an acknowledgement back.
	fullQuiet = 100 * time.Millisecond
)

// overtakes reports whether the first acknowledgement of a job, commands[ack], may have overtaken messages on its own
// connection. quiet is how long to wait for messages that have not begun.
func (l *loop) overtakes(commands []command, ack int) (quiet time.Duration, may bool) {
	if ack < 0 || l.opts.Observe != nil {
		return 0, false
	}
	own := commands[ack].channel
	amid := slices.ContainsFunc(commands[ack:], func(cmd command) bool { return cmd.amid != 0 })
	goesOn := func(cmd command) bool {
		return cmd.publish != nil && cmd.channel != own || cmd.amid != 0 && cmd.amid != own
	}
	mayGoOn := func(cmd command) bool {
		other := l.session.Channel(cmd.behind)
		if !cmd.acknowledges() || other == nil || cmd.behind == cmd.channel {
			return false
		}
		// A worker that has waited for its confirms has no message left to send.
		return !other.Confirms() || l.session.Unconfirmed() > 0 || l.intake.undecided()
	}
	switch {
	case l.product != interleavingClient:
	case slices.ContainsFunc(commands[ack:], goesOn):
		return fullQuiet, true
	case slices.ContainsFunc(commands[ack:], mayGoOn):
		return firstQuiet, true
	}
	return 0, amid
}

// notePositions records where commands were read among the messages of the connection.
func (a *assembler) notePositions(commands []command) {
	var incomplete uint16
	for incomplete = range a.open {
		break
	}
	for i := range commands {
		cmd := &commands[i]
		cmd.amid, cmd.behind, a.published = incomplete, a.published, 0
		if cmd.publish != nil {
			a.published = cmd.channel
		}
	}
}

// undecided reports whether a publish or a tx.commit was read and is not decided.
func (in *intake) undecided() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.read > in.decided
}

// quietLeft returns how much longer the connection must be idle before a barrier gets its position. in.mu must be held.
func (m *barrier) quietLeft() time.Duration {
	if m.quiet > 0 && m.in.read > m.decidedBefore {
		return fullQuiet - m.idle
	}
	return m.quiet - m.idle
}
