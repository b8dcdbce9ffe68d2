package session

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/rabbit/wire"
)

// Bounds of credit. Beyond them the broker sends only what the worker's own prefetch allows.
const (
	// MaxWaiting is how many held deliveries of a channel can be overtaken.
	MaxWaiting = 128
	// MaxWaitingBytes bounds the held deliveries of a connection that can be overtaken.
	MaxWaitingBytes = 32 << 20
	// maxBarred is how many more targets than its prefetch may wait for lost jobs of the worker. Beyond
	// that, a lost job bars every target, and further jobs would only be kept from other replicas.
	maxBarred = 2
)

// sparePrefix begins the tag of a spare consumer. The number of the worker's consumer follows, and
// then a number of its own.
//
// When a channel ends, a quorum queue takes its messages back consumer by consumer: RabbitMQ 4.2 by
// age, and 3.10 by tag, for up to 32 consumers. So the tags sort by age, and behind the worker's own.
// Rejecting the messages first is worse: a queue without a delivery limit puts them at its end.
const sparePrefix = "~fencerider.spare."

// Frames are frames of the sidecar's own for the broker.
type Frames struct {
	Channel *Channel
	Bytes   []byte
}

// Due reports whether ToBroker may have frames.
func (s *Session) Due() bool { return len(s.due) > 0 }

// ToBroker returns the frames that put deliveries back, and that give credit for those that wait.
// The owner calls it between two batches of the worker's commands.
func (s *Session) ToBroker() (all []Frames) {
	for _, ch := range s.due {
		if ch.due = false; s.silent(ch) {
			continue
		}
		var b []byte
		if len(ch.held.leaving) > 0 {
			// A quorum queue keeps no order between two consumers that have room at the same time.
			for _, from := range ch.consumers.leased {
				b = ch.appendCancelSpare(b, from)
			}
		}
		if b = s.appendCredit(ch.appendRejects(b), ch); len(b) > 0 {
			all = append(all, Frames{ch, b})
		}
	}
	s.due = nil
	return all
}

// room returns how many more deliveries the worker has asked for from a source.
func (ch *Channel) room(from *source) int {
	if from.get {
		return len(from.gets)
	}
	n := MaxUnacked - ch.held.given
	if from.prefetch > 0 {
		n = min(n, int(from.prefetch)-from.given)
	}
	if shared := ch.consumers.shared; shared > 0 {
		n = min(n, int(shared)-ch.held.consumed)
	}
	return n
}

// hasRoom reports whether the worker takes one more delivery from a source.
func (ch *Channel) hasRoom(from *source) bool { return ch.room(from) > 0 }

// refund notes that the broker counts a delivery against its consumer's prefetch no longer.
func (d *Delivery) refund() {
	if !d.spare {
		d.from.charged--
	}
}

// survey counts the held deliveries of consumers that wait for a busy target, and by source those
// that the worker is about to get. more reports whether the sidecar may hold further ones.
func (s *Session) survey(ch *Channel) (waiting int, coming map[*source]int, more bool) {
	more = len(ch.held.queue) <= MaxWaiting && len(ch.held.later) <= MaxCountdowns &&
		s.heldBytes <= MaxWaitingBytes && len(ch.held.recovering) == 0 && ch.held.paused.IsZero()
	coming = make(map[*source]int)
	stops := make(map[line]bool)
	barred := 0
	for _, a := range ch.held.queue {
		waits := a.standing == busy || stops[a.line] || ch.behindOwn(a)
		if a.line != (line{}) {
			stops[a.line] = waits || a.Decision.Alone
		}
		switch {
		case !waits:
			coming[a.from]++
		case !a.from.get:
			waiting++
		}
		if a.standing == busy && errors.Is(a.cause, fence.ErrElsewhere) {
			barred++
			more = more && barred <= int(max(a.from.prefetch, ch.consumers.shared))+maxBarred
		}
		// Messages that the sidecar takes in vain come closer to the delivery limit of their queue.
		more = more && (a.cameBack == 0 || a.cameBack < s.worn())
	}
	return waiting, coming, more
}

// appendCredit has the broker send further messages while the worker has room that the held ones
// cannot fill.
func (s *Session) appendCredit(dst []byte, ch *Channel) []byte {
	c := &ch.consumers
	if ch.held.arriving != nil {
		return dst // the rest of the delivery makes the channel due again
	}
	waiting, coming, more := s.survey(ch)
	for _, from := range c.getters {
		if len(from.gets) > coming[from]+from.fetching && !from.empty && (more || !ch.holdsOf(from)) {
			from.fetching++
			c.getting = append(c.getting, from)
			dst = wire.AppendGet(dst, ch.id, from.Name)
		}
	}
	for _, from := range c.leased {
		blocked := from.prefetch > 0 && from.charged >= int(from.prefetch)
		wanted := more && blocked && ch.room(from) > coming[from] && !from.cancelled && !from.stream && !from.request.Exclusive
		if !wanted || from.spent {
			dst = ch.appendCancelSpare(dst, from)
		}
		if wanted && from.spare == "" {
			dst = ch.appendSpare(dst, from)
		}
	}
	c.leased = slices.DeleteFunc(c.leased, func(from *source) bool { return from.cancelled })
	if c.shared == 0 {
		return dst
	}
	// A prefetch that the consumers of a channel share can be changed at any time.
	credit := min(waiting, MaxWaiting) + min(len(ch.held.later), MaxCountdowns)
	if more || credit < c.raised {
		c.raised = credit
	}
	if n := uint16(min(int(c.shared)+c.raised, math.MaxUint16)); n != c.sharedAtBroker {
		dst = ch.appendQos(dst, wire.Qos{Messages: n, Global: true})
	}
	return dst
}

// appendSpare starts a spare consumer, which takes one message for a consumer of the worker. The
// broker cannot change the prefetch of a consumer, and a large one from the start would keep jobs
// from idle replicas.
func (ch *Channel) appendSpare(dst []byte, from *source) []byte {
	c := &ch.consumers
	c.number++
	from.spare = fmt.Sprintf("%s%d.%012d", sparePrefix, from.number, c.number)
	dst = ch.appendQos(dst, wire.Qos{Messages: 1})
	dst = wire.AppendConsume(dst, ch.id, from.Name, from.spare, from.request.Arguments)
	return ch.appendQos(dst, wire.Qos{Messages: c.each})
}

// appendCancelSpare cancels the spare consumer of a source, if it has one.
func (ch *Channel) appendCancelSpare(dst []byte, from *source) []byte {
	if from.spare != "" {
		dst = wire.AppendCancel(dst, ch.id, from.spare)
	}
	from.spare, from.spent = "", false
	return dst
}

// appendQos writes a basic.qos whose answer the worker does not get.
func (ch *Channel) appendQos(dst []byte, q wire.Qos) []byte {
	ch.consumers.sendsQos(q, true)
	return q.Append(dst, ch.id)
}

// spareOf returns the source for which a spare consumer was started; nil for any other tag.
func (c *consumers) spareOf(tag string) *source {
	rest, ok := strings.CutPrefix(tag, sparePrefix)
	if !ok {
		return nil
	}
	number, _, _ := strings.Cut(rest, ".")
	for _, from := range c.leased {
		if strconv.FormatUint(from.number, 10) == number {
			return from
		}
	}
	return &source{queue: &queue{}, leased: true, cancelled: true, over: true}
}

// holdsOf reports whether a delivery of a source is held.
func (ch *Channel) holdsOf(from *source) bool {
	return slices.ContainsFunc(ch.held.queue, func(a *Arrival) bool { return a.from == from })
}

// endGets tells the worker that a queue is empty: when it is, or when none of its messages has got
// a lease in time.
func (ch *Channel) endGets(now time.Time) {
	ch.consumers.getters = slices.DeleteFunc(ch.consumers.getters, func(from *source) bool {
		if from.fetching > 0 {
			return false
		}
		holds := ch.holdsOf(from)
		for len(from.gets) > 0 && (from.empty && !holds || !now.Before(from.gets[0])) {
			next(&from.gets)
			ch.held.moves.ToWorker = append(ch.held.moves.ToWorker, wire.AppendMethod(nil, ch.id, wire.BasicGetEmpty, []byte{0}))
		}
		return len(from.gets) == 0 && !holds
	})
}
