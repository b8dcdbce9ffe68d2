package rabbit

import "github.com/starintel/fencerider/rabbit/wire"

// workerActs has the worker say something.
func (w *world) workerActs() bool {
	if w.acts == 0 || w.cut || w.left {
		w.acts = 0
		return false
	}
	if w.jobs > 0 && w.r.IntN(4) > 0 {
		return true // the worker is slow, so that deliveries reach it
	}
	if w.acts--; w.acts == 0 && w.r.IntN(2) == 0 {
		w.leaves = true
		w.toSidecar = append(w.toSidecar, modelFrame{method: wire.ConnectionClose})
		return true
	}
	id := uint16(1 + w.r.IntN(3))
	ch := w.worker[id]
	say := func(m wire.Method, l *modelMessage) bool {
		w.say("    the worker says %s", modelFrame{channel: id, method: m, message: l})
		w.toSidecar = append(w.toSidecar, modelFrame{channel: id, method: m, message: l})
		return true
	}
	if ch == nil {
		w.worker[id] = &channelState{open: true, life: len(w.letters), letters: make(map[uint64]*modelMessage)}
		say(wire.ChannelOpen, nil)
		switch w.r.IntN(4) {
		case 0:
			w.worker[id].tx = true
			return say(wire.TxSelect, nil)
		case 1, 2:
			w.worker[id].confirm = true
			return say(wire.ConfirmSelect, nil)
		}
		return true
	}
	if ch.closing {
		return true // it waits for the answer
	}
	switch n := w.r.IntN(20); {
	case n == 0:
		ch.closing = true
		return say(wire.ChannelClose, nil)
	case n < 5 && ch.tx:
		// The number of the transaction stands behind the method, for the broker.
		w.toSidecar = append(w.toSidecar, modelFrame{channel: id, method: wire.TxCommit, frame: wire.AppendMethod(nil, id, wire.TxCommit, []byte{byte(len(w.transactions))})})
		w.transactions, ch.held = append(w.transactions, ch.held), nil
		return true
	case n == 5 && ch.tx:
		ch.held = nil
		return say(wire.TxRollback, nil)
	case n < 14 && (w.jobs > 0 || len(ch.has) > 0):
		return w.workerTakes(id, ch)
	}
	l := &modelMessage{n: len(w.letters), channel: id, life: ch.life, exchange: "good", tx: ch.tx}
	l.rule = []string{"free", "x", "x", "x", "acquired"}[w.r.IntN(5)]
	l.repeatable, l.unroutable = w.r.IntN(4) == 0, w.r.IntN(10) == 0
	switch n := w.r.IntN(40); {
	case n == 0:
		l.exchange = "x1"
	case n < 3:
		l.rule = "refused"
	case n == 3:
		l.known = l.rule != "free"
	case n == 4:
		l.long = true
	case n == 5, n < 12 && !ch.tx:
		l.rule = "y"
	}
	w.letters = append(w.letters, l)
	ch.holds(l)
	if ch.confirm {
		ch.tag++
		ch.letters[ch.tag] = l
	}
	return say(wire.BasicPublish, l)
}

// workerReads has the worker take the next frame.
func (w *world) workerReads() bool {
	if len(w.toWorker) == 0 {
		return false
	}
	f := w.toWorker[0]
	w.toWorker = w.toWorker[1:]
	id, m := f.Channel(), f.Method()
	ch := w.worker[id]
	switch m {
	case wire.ConnectionClose:
		if !w.left {
			w.fail("the sidecar closes the connection: %q", f.Payload())
		}
	case wire.ChannelOpenOK:
		if ch != nil {
			ch.opened = true
		}
	case wire.ChannelClose:
		if ch == nil {
			w.fail("the worker hears of the end of channel %d, which it does not use", id)
			return true
		}
		w.toSidecar = append(w.toSidecar, modelFrame{channel: id, method: wire.ChannelCloseOK})
		if !ch.closing || w.eager {
			delete(w.worker, id)
		}
		if ch.closing && w.eager {
			w.strays[id]++ // the answer to its own close is still to come
		}
	case wire.ChannelCloseOK:
		switch {
		case ch != nil && ch.closing && (ch.opened || w.strays[id] == 0):
			delete(w.worker, id)
		case ch != nil && ch.opened || w.strays[id] == 0:
			w.fail("the worker hears an answer to a close of channel %d that it has not sent", id)
		default:
			w.strays[id]--
		}
	case wire.BasicAck, wire.BasicNack:
		tag, multiple, _ := wire.ParseAck(f.Payload())
		if ch == nil {
			return true
		}
		l := ch.letters[tag]
		switch {
		case l == nil || multiple:
			w.fail("the worker hears of number %d on channel %d, where it has sent %d", tag, id, ch.tag)
			return true
		case m == wire.BasicAck && !l.answered && !l.known:
			w.fail("%s is confirmed to the worker, and not by the broker", l)
		case m == wire.BasicNack && l.answered:
			w.fail("%s is refused to the worker, and confirmed by the broker", l)
		}
		if l.heard++; l.heard > 1 {
			w.fail("the worker hears twice of %s", l)
		}
	default:
		w.workerGets(ch, f)
	}
	return true
}
