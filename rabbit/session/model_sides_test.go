package session

import (
	"slices"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

// decides has the sidecar's decider take the worker's next command.
func (w *world) decides() bool {
	if w.committing != nil {
		w.commits()
		return true
	}
	if w.s.Due() && (len(w.toSidecar) == 0 || w.r.IntN(3) == 0) {
		w.sendsOwn()
		return true
	}
	if len(w.toSidecar) == 0 {
		return false
	}
	defer w.releases()
	c := w.toSidecar[0]
	if c.method == wire.ChannelOpen && w.s.Reopen(c.channel) == Waits && w.fault != opensEarly {
		if w.cut {
			w.toSidecar = nil // the connection ends, and nothing more is decided
		}
		return w.cut
	}
	w.toSidecar = w.toSidecar[1:]
	ch := w.s.Channel(c.channel)
	if w.loud {
		w.say("worker> %s%s", c, c.letter.words())
	}
	if c.method == wire.ConnectionClose {
		w.s.Dismiss()
		w.queue = append(w.queue, queued{sheet: c, drains: true})
		return true
	}
	pass := func(t queued) { t.sheet = c; w.queue = append(w.queue, t) }
	if ch == nil && c.method != wire.ChannelOpen && c.method != wire.ChannelCloseOK {
		w.fail("the sidecar does not know channel %d, which the worker uses", c.channel)
		return true
	}
	switch c.method {
	case wire.ChannelOpen:
		if w.s.Reopen(c.channel) == Violates {
			w.fail("the sidecar takes channel %d for open, which the worker opens", c.channel)
			return true
		}
		ch = w.s.Open(c.channel)
		w.opened = append(w.opened, ch)
		pass(queued{Outbound: Outbound{Channel: ch}})
	case wire.ChannelClose:
		if !w.s.WorkerCloses(c.channel) {
			w.tells(wire.AppendMethod(nil, c.channel, wire.ChannelCloseOK, nil))
			return true
		}
		pass(queued{Outbound: Outbound{Channel: ch, Step: ClosesChannel}, drains: true})
	case wire.ChannelCloseOK:
		if w.s.WorkerAnswers(c.channel) {
			pass(queued{Outbound: Outbound{Channel: ch}})
		}
	case wire.BasicPublish:
		w.publishes(ch, c)
	default:
		if ch.Ended() {
			return true
		}
		switch c.method {
		case wire.ConfirmSelect:
			ch.SelectConfirms()
			pass(queued{Outbound: Outbound{Channel: ch, Step: SelectsConfirms}})
		case wire.TxSelect:
			if way, refusal := w.s.SelectTransactions(ch); way != Sends {
				w.fail("transactions are refused on a new channel: %s", refusal)
			}
			pass(queued{Outbound: Outbound{Channel: ch}})
		case wire.TxCommit:
			if t, ok := w.s.Commit(ch); ok {
				w.committing = &committing{t, ch, c}
			}
		case wire.TxRollback:
			if w.s.Rollback(ch) {
				pass(queued{Outbound: Outbound{Channel: ch}})
			}
		case wire.BasicReject:
			w.acknowledges(ch, c)
		case wire.BasicAck, wire.BasicNack:
			w.splits(ch, c)
		default:
			w.requests(ch, c)
		}
	}
	return true
}

// publishes decides about a publish.
func (w *world) publishes(ch *Channel, c sheet) {
	l := c.letter
	l.message = &Message{Repeatable: l.repeatable, Size: l.size}
	admission, transacted := l.admission, ch != nil && ch.Transacted()
	switch {
	case !l.fenced, l.admission == Denied:
	case transacted:
		admission, l.message.Planned = Admitted, planned(l)
	default:
		l.message.Accepted = accepted(l)
	}
	w.of[l.message] = l
	way, _ := w.s.Publish(c.channel, l.message, admission)
	if way != Sends && l.message.Fenced() {
		l.back++ // cancelled
	}
	switch way {
	case Sends:
		w.queue = append(w.queue, queued{Outbound: Outbound{Channel: ch, Message: l.message}, sheet: c})
	case Acks:
		if l.message.Tag != 0 {
			w.tells(wire.AppendAck(nil, c.channel, l.message.Tag))
		}
	case Nacks:
		if w.fault == sendsRefused {
			w.queue = append(w.queue, queued{Outbound: Outbound{Channel: ch, Message: l.message}, sheet: c})
			return
		}
		w.tells(wire.AppendNack(nil, c.channel, l.message.Tag))
	case Closes:
		w.refuses(ch)
	case Holds:
		if l.waits = true; w.fault == sendsUncommitted {
			w.queue = append(w.queue, queued{Outbound: Outbound{Channel: ch}, sheet: c})
		}
	case Unopened:
		w.fail("%s comes on a channel that the sidecar does not know", l)
	case Drops:
	}
}

// acknowledges decides about an acknowledgement.
func (w *world) acknowledges(ch *Channel, c sheet) {
	l := c.letter
	l.message = &Message{Ack: true}
	w.of[l.message] = l
	if ch.Transacted() {
		l.message.Planned = planned(l)
	} else {
		l.message.Accepted = accepted(l)
	}
	way, _ := w.s.Acknowledge(c.channel, l.message, &Use{}, Admitted)
	switch way {
	case Closes:
		w.refuses(ch)
	case Sends:
		w.queue = append(w.queue, queued{Outbound: Outbound{Channel: ch, Message: l.message}, sheet: c})
	case Holds:
		w.queue = append(w.queue, queued{Outbound: Outbound{Channel: ch}, sheet: c})
	default:
		w.fail("an acknowledgement on an open channel has the way %d", way)
	}
}

// commits has the gate answer for a transaction.
func (w *world) commits() {
	c := *w.committing
	w.committing = nil
	defer w.releases()
	var all []*fence.Accepted
	for _, m := range c.Messages() {
		if l := w.of[m]; m.Planned != nil {
			all = append(all, accepted(l))
		}
		if l := w.of[m]; !m.Ack {
			l.over++
		}
	}
	var out []Outbound
	// The gate accepts all of them or none.
	refused := len(all) > 0 && w.r.IntN(10) == 0 && !w.talks
	if !refused {
		var err error
		out, err = w.s.Accepted(c.ch, c.Transaction, all, func(m *Message) bool { return w.of[m].size == 0 || w.r.IntN(2) == 0 })
		refused = err != nil
	}
	for _, m := range c.Messages() {
		if l := w.of[m]; m.Fenced() && (refused || l.admission == Known) {
			l.back++ // cancelled
		}
	}
	if refused {
		if w.s.Refuse(c.ch) {
			w.refuses(c.ch)
		}
		return
	}
	if w.fault == commitsPart && len(out) > 2 && !out[0].Message.Ack {
		w.of[out[0].Message].back++
		out = out[1:]
	}
	for _, o := range out {
		t := queued{Outbound: o, sheet: c.sheet}
		if o.Message != nil {
			t.sheet = sheet{channel: c.ch.id, method: wire.BasicPublish, letter: w.of[o.Message]}
			t.silent = o.Message.Ack
		}
		w.queue = append(w.queue, t)
	}
}

// releases takes the dropped messages of transactions, and goes on with held deliveries.
func (w *world) releases() {
	for _, m := range w.s.Dropped() {
		if w.fault != keepsDropped {
			w.of[m].over++
		}
	}
	w.advances()
}

// refuses closes a channel on both sides.
func (w *world) refuses(ch *Channel) {
	w.tells(wire.Close{Code: 403}.Append(nil, ch.id, wire.ChannelClose))
	w.queue = append(w.queue, queued{Outbound: Outbound{Channel: ch, Step: ClosesChannel}, sheet: sheet{channel: ch.id, method: wire.ChannelClose}, drains: true})
}

// forwards writes the next thing to the broker.
func (w *world) forwards() bool {
	if len(w.queue) == 0 {
		return false
	}
	t := w.queue[0]
	if t.drains && len(w.buffer) > 0 {
		return w.flushes()
	}
	if t.drains && !w.s.Drained(t.Outbound.Channel) && !w.cut && w.fault != closesAtOnce {
		return false
	}
	w.queue = w.queue[1:]
	ended := t.Message != nil && t.Outbound.Channel.deaf
	p := w.s.Place(t.Outbound)
	if p.Refused {
		w.ends([]Ending{{t.Message, Refused}})
	}
	if p.SelectFirst {
		w.writes(sheet{channel: t.channel, method: wire.ConfirmSelect})
	}
	if p.Held != nil {
		w.held = append(w.held, p.Held)
	}
	if !t.silent && (p.Send || ended && w.fault == sendsLate) {
		w.writes(t.sheet)
	}
	w.settles(w.s.GivenUp())
	return true
}

// tells puts a frame on its way to the worker.
func (w *world) tells(f wire.Frame) {
	w.say("  >worker %s", sheet{channel: f.Channel(), method: f.Method(), frame: f})
	w.toWorker = append(w.toWorker, f)
}

// writes puts a frame on its way to the broker.
func (w *world) writes(s sheet) {
	w.say("  >broker %s", s)
	if l := s.letter; l != nil {
		// The broker holds an acknowledgement of a transaction until its commit.
		if l.fenced && !l.message.Fenced() && !(l.ack && l.message.Planned != nil) {
			w.fail("%s is sent, and was not accepted", l)
		}
		if l.back > 0 {
			w.fail("%s is sent after its commit was given back", l)
		}
		l.sent = true
	}
	if n := len(w.buffer); w.fault == overtakes && n > 0 && s.letter != nil && w.buffer[n-1].letter != nil && w.r.IntN(10) == 0 {
		w.buffer = slices.Insert(w.buffer, n-1, s)
		return
	}
	w.buffer = append(w.buffer, s)
}

// flushes writes the gathered frames to the broker.
func (w *world) flushes() bool {
	if len(w.buffer) == 0 {
		return false
	}
	held := w.held
	w.held = nil
	if w.cut && w.fault != endsUnsent {
		w.buffer = nil
		w.s.Unsent(held)
		return true
	}
	if !w.cut {
		w.toBroker = append(w.toBroker, w.buffer...)
	}
	w.buffer = nil
	for _, m := range held {
		if l := w.of[m]; m.EndsWithWrite() {
			w.say("  >log %s confirmed", l)
			if l.back++; w.cut {
				w.fail("%s is over, and was not written", l)
			}
		}
	}
	return true
}

// sidecarReads takes the broker's next frame.
func (w *world) sidecarReads() bool {
	if len(w.fromBroker) == 0 {
		return false
	}
	f := w.fromBroker[0]
	w.fromBroker = w.fromBroker[1:]
	switch m := f.Method(); {
	case m == wire.ConnectionClose:
		w.say("broker> connection.close 0")
		w.s.BrokerLeaves()
		w.settles(w.s.GivenUp())
		w.left = true
		return true
	case m == wire.BasicReturn, f.Type() != wire.FrameMethod:
		w.sidecarTakes(f)
		return true
	}
	text := ""
	if cl, err := wire.ParseClose(f.Payload()); err == nil && f.Method() == wire.ChannelClose {
		text = " " + cl.Text
	}
	w.say("broker> %s%s", sheet{channel: f.Channel(), method: f.Method(), frame: f}, text)
	d, err := w.s.FromBroker(f)
	if err != nil {
		w.fail("%v", err)
	}
	w.releases()
	w.ends(d.Ended)
	w.settles(w.s.GivenUp())
	if w.fault == forgetsAnswer {
		d.ToBroker = nil
	}
	for _, g := range frames(d.ToBroker) {
		w.writes(sheet{channel: g.Channel(), method: g.Method()})
	}
	if w.fault == passesAcks && f.Method() == wire.BasicAck {
		d.ToWorker, d.Pass = nil, true
	}
	for _, g := range frames(d.ToWorker) {
		w.tells(g)
	}
	if d.Pass {
		w.tells(f)
	}
	return true
}

// ends ends the commits of messages that the broker has decided about.
func (w *world) ends(all []Ending) {
	for _, e := range all {
		l := w.of[e.Message]
		if !e.Fenced() {
			continue
		}
		l.back++
		w.say("  >log %s %s", l, e.Outcome())
		switch {
		case (e.Answer == Taken || e.Answer == Unroutable) != l.answered:
			w.fail("%s ends with the answer %d; that the broker has confirmed it is %v", l, e.Answer, l.answered)
		case e.Outcome() == leaseclient.OutcomeConfirmed && l.repeatable && l.unroutable:
			w.fail("%s ends as confirmed, so that it cannot be sent again, and is nowhere", l)
		case e.Answer == Refused && l.arrived:
			w.fail("%s ends as refused and has arrived", l)
		}
	}
}

// settles hands messages over to settlement.
func (w *world) settles(all []*Message) {
	if w.fault == keepsLost {
		return
	}
	for i, m := range all {
		l := w.of[m]
		w.say("  >settlement %s", l)
		if i > 0 && all[i-1].seq >= m.seq {
			w.fail("%s is settled out of its order", l)
		}
		if !m.Fenced() {
			continue
		}
		if l.back++; !w.cut && !w.troubled {
			w.fail("%s is settled, and nothing was wrong", l)
		}
	}
}

// loses cuts the connection to the broker.
func (w *world) loses() {
	w.say("connection> lost")
	w.cut = true
	w.s.Lose()
	// The broker may still read some of what was sent.
	w.toBroker = w.toBroker[:w.r.IntN(len(w.toBroker)+1)]
}

// closes has the broker close the connection in order. It reads nothing more.
func (w *world) closes() {
	w.troubled, w.gone = true, true
	w.speaks(wire.Close{Code: 320}.Append(nil, 0, wire.ConnectionClose))
	clear(w.broker)
}

// brokerReads has the broker act on the next frame.
func (w *world) brokerReads() bool {
	if len(w.toBroker) == 0 {
		return false
	}
	f := w.toBroker[0]
	w.toBroker = w.toBroker[1:]
	if w.gone {
		return true
	}
	w.say("    the broker reads %s", f)
	ch := w.broker[f.channel]
	switch {
	case f.method == wire.ConnectionClose:
		w.gone = true
	case f.method == wire.ChannelOpen:
		if ch != nil {
			w.fail("504: channel %d is opened twice", f.channel)
			return true
		}
		w.broker[f.channel] = &side{open: true, letters: make(map[uint64]*letter)}
		w.speaks(wire.AppendMethod(nil, f.channel, wire.ChannelOpenOK, nil))
	case ch == nil:
		w.fail("504: %s, which is not open", f)
	case f.method == wire.ChannelClose:
		// RabbitMQ may forget to answer this close if the answer to its own comes directly behind it.
		behind := slices.ContainsFunc(w.toBroker, func(s sheet) bool { return s.channel == f.channel && s.method == wire.ChannelCloseOK })
		if !ch.closing || !behind {
			w.speaks(wire.AppendMethod(nil, f.channel, wire.ChannelCloseOK, nil))
		}
		if !ch.closing {
			delete(w.broker, f.channel)
		}
	case f.method == wire.ChannelCloseOK:
		if !ch.closing {
			w.fail("504: the broker has not closed channel %d", f.channel)
		}
		delete(w.broker, f.channel)
	case ch.closing:
	case f.method == wire.ConfirmSelect:
		ch.confirm = true
	case f.method == wire.TxSelect:
		ch.tx = true
	case f.method == wire.TxCommit:
		for _, l := range f.letters {
			if l.admission != Known && !slices.Contains(ch.held, l) {
				w.fail("the transaction is committed without %s", l)
			}
		}
		for _, l := range ch.held {
			if l.fenced && !l.message.Fenced() {
				w.fail("%s is committed, and was not accepted", l)
			}
			if l.answered = true; !l.ack {
				w.arrives(l)
			}
		}
		ch.held = nil
		w.speaks(wire.AppendMethod(nil, f.channel, wire.TxCommitOK, nil))
	case f.method == wire.TxRollback:
		ch.held = nil
	case f.method == wire.BasicReject && f.letter != nil:
		ch.holds(f.letter)
	case f.method == wire.BasicPublish:
		w.routes(ch, f)
	default:
		w.brokerTakes(ch, f)
	}
	return true
}

// speaks puts a frame on its way to the sidecar.
func (w *world) speaks(f wire.Frame) {
	if !w.cut {
		w.fromBroker = append(w.fromBroker, f)
	}
}

// routes takes a publish.
func (w *world) routes(ch *side, f sheet) {
	l := f.letter
	if l.exchange != "good" {
		ch.closing, w.troubled = true, true
		text := "NOT_FOUND - no exchange " + l.exchange
		if w.r.IntN(4) == 0 {
			text = "a plugin says no"
		}
		w.speaks(wire.Close{Code: 404, Text: text, Method: wire.BasicPublish}.Append(nil, f.channel, wire.ChannelClose))
		return
	}
	if ch.tx {
		ch.held = append(ch.held, l)
		return
	}
	w.arrives(l)
	if ch.confirm {
		ch.tag++
		ch.letters[ch.tag] = l
		ch.unanswered = append(ch.unanswered, ch.tag)
	}
}

// arrives notes that a message is in its queues.
func (w *world) arrives(l *letter) {
	for _, o := range w.letters[l.n+1:] {
		if o.arrived && o.channel == l.channel && o.life == l.life {
			w.fail("%s arrives after %s", l, o)
		}
	}
	if l.arrived = true; l.unroutable {
		w.speaks(wire.Return{Code: 312}.Append(nil, l.channel))
		w.speaks(returned(l.channel, l))
	}
}

// brokerAnswers has the broker confirm something.
func (w *world) brokerAnswers() bool {
	for _, id := range []uint16{1, 2, 3} {
		ch := w.broker[id]
		if ch == nil || ch.closing || len(ch.unanswered) == 0 || w.r.IntN(3) == 0 && w.acts > 0 {
			continue
		}
		i := w.r.IntN(len(ch.unanswered))
		tag := ch.unanswered[i]
		nack := w.r.IntN(10) == 0
		if nack || w.r.IntN(2) == 0 {
			ch.unanswered = slices.Delete(ch.unanswered, i, i+1)
			ch.letters[tag].answered = !nack
			if nack {
				w.speaks(wire.AppendNack(nil, id, tag))
			} else {
				w.speaks(wire.AppendAck(nil, id, tag))
			}
			return true
		}
		for _, n := range ch.unanswered[:i+1] {
			ch.letters[n].answered = true
		}
		ch.unanswered = ch.unanswered[i+1:]
		f := wire.AppendAck(nil, id, tag)
		f[len(f)-2] = 1 // multiple
		w.speaks(f)
		return true
	}
	return false
}

// rests looks at what is left when nothing is under way any more.
func (w *world) rests() {
	if len(w.queue) > 0 || len(w.toSidecar) > 0 {
		w.fail("a queue stands still: %d commands before the sidecar, %d frames before the broker", len(w.toSidecar), len(w.queue))
	}
	if !w.cut && (!w.gone || w.leaves && !w.troubled) {
		for id, ch := range w.worker {
			for tag, l := range ch.letters {
				if l.heard == 0 {
					w.fail("the worker never hears of number %d on channel %d, %s", tag, id, l)
				}
			}
		}
		if n := w.s.Unconfirmed(); n != 0 {
			w.fail("%d messages wait for a confirm that nobody sends", n)
		}
	}
	w.restsOfDeliveries()
	w.settles(w.s.End())
	w.releases()
	w.restsOfLeases()
	for _, l := range w.letters {
		if l.waits && l.over != 1 {
			w.fail("%s has left its transaction %d times", l, l.over)
		}
		if m := l.message; m != nil && m.Fenced() && l.back != 1 {
			w.fail("the commit of %s was given back %d times", l, l.back)
		}
	}
}
