package session

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/wire"
)

// MaxKeptBytes bounds the messages in the worker's hand that a connection keeps for another run. Any further
// job goes back to its queue when it must run again.
const MaxKeptBytes = 32 << 20

// keep remembers the message of a job that the worker gets.
func (s *Session) keep(a *Arrival) {
	a.ran, a.message.Body = true, nil
	noRoom := s.keptBytes+a.size > MaxKeptBytes || a.size >= smallJob && s.crowded()
	if a.Job == nil || a.from.stream || noRoom {
		a.dropMessage()
		return
	}
	a.kept = a
	s.keptBytes += a.size
}

// dropMessage frees the memory of a message. The record of a lost job refers to its delivery for minutes.
func (a *Arrival) dropMessage() { a.frames, a.message = nil, policy.Delivery{} }

// unkeep forgets the message of a job, and returns it; nil where it was not kept.
func (s *Session) unkeep(d *Delivery) *Arrival {
	a := d.kept
	if a != nil {
		d.kept = nil
		s.keptBytes -= a.size
	}
	return a
}

// disturbed reports whether a delivery is a job that must run again, whatever the worker answers.
func (d span) disturbed() bool { return d.Job != nil && d.Job.Disturbed() }

// ofStream reports whether a delivery comes from a stream, which takes nothing back.
func (d span) ofStream() bool { return d.from != nil && d.from.stream }

// Disturbed reports whether one of the jobs must run again instead of what the worker has answered.
func (u *Use) Disturbed() bool {
	return u.Again || !u.Back && slices.ContainsFunc(u.spans, span.disturbed)
}

// Disturb has the jobs run again.
func (u *Use) Disturb() {
	for _, d := range u.spans {
		if d.Job != nil {
			d.Job.Disturb()
		}
	}
}

// CanRunAgain reports whether the deliveries can come again while their channel stays open. ch is the channel
// that has their channel's number.
func (u *Use) CanRunAgain(ch *Channel) bool {
	open := ch != nil && u.ch == ch && !ch.Ended()
	return open && !ch.transacted && !u.Overflow && !slices.ContainsFunc(u.spans, span.ofStream)
}

// KeepsChannel reports whether the deliveries are jobs whose channel stays open after a refusal.
func (u *Use) KeepsChannel() bool {
	return !slices.ContainsFunc(u.spans, func(d span) bool { return d.Job == nil || !d.goesBackAlone() })
}

// RunAgain holds the jobs of a [Part] for another run, ahead of the later jobs of their targets. The broker does not
// hear of that, so it counts no attempt. The result replaces the part's frames: it puts back what was not kept.
func (s *Session) RunAgain(u *Use) []byte {
	u.Disturb()
	u.spans = slices.DeleteFunc(slices.Clone(u.spans), func(d span) bool { return s.holdAgain(u.ch, d.Delivery) })
	if len(u.spans) == 0 {
		return nil
	}
	back := slices.Concat(u.spans, s.followers(u.ch, u.Delivery))
	keepPlaces(u.spans)
	return u.ch.appendAcks(nil, wire.BasicNack, true, back, 0)
}

// holdAgain moves a job from the worker's hand into its line, and reports whether that is possible.
func (s *Session) holdAgain(ch *Channel, d *Delivery) bool {
	if d.kept == nil || d.from.cancelled || !d.Job.Again() {
		return false
	}
	a := s.unkeep(d)
	ch.countInHand(d, -1)
	if a.from.get {
		a.from = ch.consumers.getter(a.from.queue)
		a.from.roomAt = s.rules.Now()
	}
	a.message.Body, a.lapsed = bodyOf(a.frames), false
	a.standing, a.cause, a.askAt, a.backAt = untried, nil, time.Time{}, time.Time{}
	s.heldBytes += a.size
	ch.held.insert(a)
	return true
}

// keepPlaces has jobs that go back to their queue stay ahead of the later jobs of their targets.
func keepPlaces(all []span) {
	for _, d := range all {
		if d.Job != nil {
			d.Job.GoesBack()
		}
	}
}
