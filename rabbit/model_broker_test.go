package rabbit

import (
	"io"
	"slices"

	"github.com/starintel/fencerider/rabbit/wire"
)

// loses cuts the connection to the broker.
func (w *world) loses() {
	w.note("the connection is lost")
	w.cut = true
	w.fromBroker = nil
	if w.l.onBrokerEnd(io.EOF); w.l.closing.Load() {
		w.l.resetBroker(io.EOF) // the next write would fail
	}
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
	if len(w.toBroker) == 0 || w.alarmed {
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
		w.broker[f.channel] = &channelState{open: true, letters: make(map[uint64]*modelMessage)}
		w.speaks(wire.AppendMethod(nil, f.channel, wire.ChannelOpenOK, nil))
	case ch == nil:
		w.fail("504: %s, which is not open", f)
	case f.method == wire.ChannelClose:
		// RabbitMQ may forget to answer this close if the answer to its own comes directly behind it.
		behind := slices.ContainsFunc(w.toBroker, func(s modelFrame) bool { return s.channel == f.channel && s.method == wire.ChannelCloseOK })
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
	case f.method == wire.QueueDeclare:
		q, _ := wire.ParseQueueDeclare(f.frame.Payload())
		w.presence = q.Queue
		w.speaks(wire.AppendMethod(nil, f.channel, wire.QueueDeclareOK, nil))
	case f.method == wire.QueueDelete:
		w.presence = ""
	case f.channel == w.l.ownChannel:
		w.speaks(wire.AppendMethod(nil, f.channel, wire.BasicConsumeOK, nil))
	case f.method == wire.ConfirmSelect:
		ch.confirm = true
	case f.method == wire.TxSelect:
		ch.tx = true
	case f.method == wire.TxCommit:
		for _, l := range w.transactions[f.frame.Payload()[4]] {
			if !l.known && !slices.Contains(ch.held, l) {
				w.fail("the transaction is committed without %s", l)
			}
		}
		for _, l := range ch.held {
			l.answered = true
			w.arrives(l)
		}
		ch.held = nil
		w.speaks(wire.AppendMethod(nil, f.channel, wire.TxCommitOK, nil))
	case f.method == wire.TxRollback:
		ch.held = nil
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
func (w *world) routes(ch *channelState, f modelFrame) {
	l := f.message
	if l.commit != nil && l.commit.presence != w.presence {
		w.fail("%s arrives without the presence queue that the log names", l)
	}
	if l.exchange != "good" {
		ch.closing, w.troubled = true, true
		text := "NOT_FOUND - no exchange '" + l.exchange + "'"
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
func (w *world) arrives(l *modelMessage) {
	for _, o := range w.letters[l.n+1:] {
		if o.arrived && o.channel == l.channel && o.life == l.life {
			w.fail("%s arrives after %s", l, o)
		}
	}
	if l.arrived = true; l.unroutable {
		w.speaks(wire.Return{Code: 312}.Append(nil, l.channel))
		w.speaks(l.header)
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
			ch.letters[tag].answered, ch.letters[tag].nacked = !nack, nack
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

// brokerRecovers ends an alarm.
func (w *world) brokerRecovers() bool {
	if !w.alarmed || w.acts > 0 && w.r.IntN(4) > 0 {
		return false
	}
	w.alarmed = false
	w.speaks(wire.AppendMethod(nil, 0, wire.ConnectionUnblocked, nil))
	return true
}
