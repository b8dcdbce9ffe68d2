package session

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

// fault is a mistake that the model must find.
type fault string

const (
	sound fault = ""
	// sendsRefused sends what was not accepted.
	sendsRefused fault = "a refused message is sent"
	// passesAcks gives the worker the broker's numbers.
	passesAcks fault = "the worker hears the broker's numbers"
	// forgetsAnswer keeps the answer from the broker where both sides have closed.
	forgetsAnswer fault = "the broker does not hear an answer to its close"
	// sendsLate sends messages to a channel that the broker has closed.
	sendsLate fault = "a message follows the end of its channel"
	// closesAtOnce does not wait for confirms before it closes a channel.
	closesAtOnce fault = "a channel is closed before its messages are confirmed"
	// overtakes sends a message before an earlier one.
	overtakes fault = "a message overtakes another one"
	// keepsLost does not hand over what was given up.
	keepsLost fault = "a message is lost with its channel"
	// endsUnsent ends an acknowledgement that may not have been written.
	endsUnsent fault = "an acknowledgement is over before it is written"
	// opensEarly opens a number that the broker still uses.
	opensEarly fault = "a channel is opened before the old one is closed"
	// sendsUncommitted does not wait for the commit of a transaction.
	sendsUncommitted fault = "a message is sent before the commit of its transaction"
	// commitsPart leaves a message out of a transaction.
	commitsPart fault = "a transaction is sent without one of its messages"
	// keepsDropped does not forget the messages of a transaction that is not committed.
	keepsDropped fault = "a transaction outlives its channel"
	// passesHeld gives the worker a delivery that stands behind one of its target.
	passesHeld fault = "a delivery overtakes one of its target"
	// keepsHeld gives the worker a delivery and puts it back.
	keepsHeld fault = "a delivery goes back and is given to the worker"
	// losesHeld neither gives the worker a delivery nor puts it back.
	losesHeld fault = "a delivery without a lease does not go back"
	// acksHeld acknowledges everything up to a tag at the broker.
	acksHeld fault = "an acknowledgement includes a delivery that was overtaken"
	// givesNoCredit starts no spare consumer.
	givesNoCredit fault = "a busy target stops the others"
	// keepsLeases does not release the leases of deliveries that are back in their queues.
	keepsLeases fault = "a lease outlives its delivery"
)

// letter is a message of the model's worker. The model follows it from the worker to its queue.
type letter struct {
	n int
	// name and said are the words of a conversation for the message and its admission.
	name, said string
	channel    uint16
	life       int
	exchange   string
	fenced     bool
	// ack is set for an acknowledgement of a delivery; repeatable and unroutable for a publish that
	// the worker may send again and that the broker sends back.
	ack, repeatable, unroutable bool
	// admission is what gate and policy say.
	admission Admission
	message   *Message
	// sent is set when the sidecar has written it, arrived when the broker has routed it, and
	// answered when the broker has acknowledged it.
	sent, arrived, answered bool
	// back counts how often its commit was ended or handed over.
	back int
	// size and lock decide whether a transaction can take the message. waits is set when the message
	// was held for the commit of its transaction, and over counts how often it has left the
	// transaction.
	size  int
	lock  string
	waits bool
	over  int
	// heard counts the answers that the worker has got about it.
	heard int
}

// sheet is a frame between worker, sidecar and broker; letter is set for a publish.
type sheet struct {
	channel uint16
	method  wire.Method
	letter  *letter
	frame   wire.Frame
	// letters are those of the transaction that a tx.commit ends.
	letters []*letter
	// consumer is set for basic.consume and basic.cancel.
	consumer *consumer
}

// queued is something in the queue to the broker.
type queued struct {
	Outbound
	sheet
	// drains waits for the confirms of its channel.
	drains bool
	// silent is set for an acknowledgement whose frame the broker has got before.
	silent bool
}

// side is what the worker or the broker knows of a channel.
type side struct {
	open, closing bool
	// opened is set when the worker has heard that the channel is open.
	opened      bool
	life        int
	confirm, tx bool
	tag         uint64
	// letters are by the worker's number; held are those of an open transaction.
	letters map[uint64]*letter
	held    []*letter
	// taking is what the channel knows of deliveries.
	taking
	// unanswered are the broker's numbers, and tags the letters behind them.
	unanswered []uint64
}

// holds adds a letter to an open transaction.
func (s *side) holds(l *letter) {
	if s.tx {
		s.held = append(s.held, l)
	}
}

// committing is a transaction on its way to the gate.
type committing struct {
	Transaction
	ch    *Channel
	sheet sheet
}

// world is one run: a worker, the session of its sidecar, and a broker.
type world struct {
	r     *rand.Rand
	fault fault
	loud  bool
	trace []string
	err   error

	s       *Session
	letters []*letter
	of      map[*Message]*letter
	worker  map[uint16]*side
	broker  map[uint16]*side

	// These frames and messages are on their way.
	toSidecar, toBroker []sheet
	queue               []queued
	// buffer has the frames that the sidecar is about to write, and held the messages whose time limit
	// it checks before that.
	buffer     []sheet
	held       []*Message
	fromBroker []wire.Frame
	toWorker   []wire.Frame

	// talks is set while a conversation is played.
	talks bool
	// committing is a transaction that the gate is asked about.
	committing *committing
	deliveries

	// eager is set for a worker that uses the number of a channel again as soon as it has answered the
	// broker's close. It does not wait for the answer to its own close. strays counts such answers by
	// channel.
	eager  bool
	strays map[uint16]int

	// acts is how often the worker may still do something.
	acts int
	// cut is set when the connection to the broker is gone, troubled when the broker has closed a
	// channel or the connection: messages may be given up then.
	cut, troubled bool
	// leaves is set when the worker closes its connection, left when the sidecar knows that the broker
	// has closed it, and gone when the broker is done with it.
	leaves, left, gone bool
}

// say adds to the trace.
func (w *world) say(format string, args ...any) {
	if w.loud {
		w.trace = append(w.trace, fmt.Sprintf(format, args...))
	}
}

// fail notes the first thing that may never happen.
func (w *world) fail(format string, args ...any) {
	if w.err == nil {
		w.err = fmt.Errorf(format, args...)
		w.say("VIOLATION: %v", w.err)
	}
}

// String names a letter.
func (l *letter) String() string {
	if l.name != "" {
		return l.name
	}
	return fmt.Sprintf("m%d", l.n)
}

// words say what was decided about a letter.
func (l *letter) words() string {
	switch {
	case l == nil:
		return ""
	case l.said != "":
		return l.said
	}
	return fmt.Sprintf(" admission %d, exchange %s, fenced %v", l.admission, l.exchange, l.fenced)
}

// newWorld starts a run.
func newWorld(seed uint64, f fault, loud bool) *world {
	w := &world{
		r: rand.New(rand.NewPCG(seed, 1)), fault: f, loud: loud,
		of: make(map[*Message]*letter), worker: make(map[uint16]*side), broker: make(map[uint16]*side), strays: make(map[uint16]int),
	}
	w.acts, w.eager = 5+w.r.IntN(40), w.r.IntN(2) == 0
	w.s = New(Rules{
		Refused: func(cl wire.Close) func(*Message) bool {
			_, exchange, ok := strings.Cut(cl.Text, "no exchange ")
			if !ok {
				return nil
			}
			return func(m *Message) bool { return w.of[m].exchange == exchange }
		},
		Allowed: func(string) bool { return false },

		FencesAcks: isLeased, OnDelivery: isLeased, FencesAnyAcks: func() bool { return true },
		ResolveAck: w.resolves, AddJob: w.addsJob, Now: func() time.Time { return w.now }, Wait: time.Second,
		NameLease: func(f wire.Frame, _ leaseclient.Ref) wire.Frame { return f },
		CutToSize: func(f wire.Frame) []wire.Frame { return []wire.Frame{f} },
		Prefetch:  10, Returns: w.r.IntN(2),
	})
	if w.r.IntN(2) == 0 {
		w.jobs = w.r.IntN(25)
	}
	w.now, w.taken = time.Unix(1, 0), w.r.IntN(2) == 0
	w.rule = policy.Decision{Verdict: policy.Fenced, Alone: w.r.IntN(2) == 0, Requeue: w.r.IntN(2) == 0, KeepChannel: w.r.IntN(3) > 0}
	return w
}

// run goes on until no side can do anything any more.
func (w *world) run() error {
	for waits := 3; w.err == nil; {
		steps := []func() bool{w.workerActs, w.workerReads, w.decides, w.forwards, w.flushes, w.brokerReads, w.brokerAnswers, w.sidecarReads, w.brokerDelivers, w.handsOut, w.losesLease}
		switch n := w.r.IntN(1000); {
		case n < 2 && !w.cut:
			w.loses()
		case n == 2 && !w.cut && !w.gone:
			w.closes()
		}
		w.r.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
		if !slices.ContainsFunc(steps, func(f func() bool) bool { return f() }) {
			if waits--; waits < 0 || !w.passes() {
				break
			}
		}
	}
	w.rests()
	return w.err
}

// workerActs has the worker say something.
func (w *world) workerActs() bool {
	if w.acts == 0 || w.cut || w.left {
		return false
	}
	if w.jobs > 0 && w.r.IntN(4) > 0 {
		return true // the worker is slow, so that deliveries reach it
	}
	if w.acts--; w.acts == 0 && w.r.IntN(2) == 0 {
		w.leaves = true
		w.toSidecar = append(w.toSidecar, sheet{method: wire.ConnectionClose})
		return true
	}
	id := uint16(1 + w.r.IntN(3))
	ch := w.worker[id]
	say := func(m wire.Method, l *letter) bool {
		w.say("    the worker says %s", sheet{channel: id, method: m, letter: l})
		w.toSidecar = append(w.toSidecar, sheet{channel: id, method: m, letter: l})
		return true
	}
	if ch == nil {
		w.worker[id] = &side{open: true, life: len(w.letters), letters: make(map[uint64]*letter)}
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
		w.toSidecar = append(w.toSidecar, sheet{channel: id, method: wire.TxCommit, letters: ch.held})
		ch.held = nil
		return true
	case n == 5 && ch.tx:
		ch.held = nil
		return say(wire.TxRollback, nil)
	case n < 14 && (w.jobs > 0 || len(ch.has) > 0):
		return w.workerTakes(id, ch)
	}
	l := &letter{n: len(w.letters), channel: id, life: ch.life, exchange: "good", lock: "x", fenced: w.r.IntN(5) > 0}
	if w.r.IntN(6) == 0 {
		l.ack, l.fenced = true, true
		w.letters = append(w.letters, l)
		ch.holds(l)
		return say(wire.BasicReject, l)
	}
	l.repeatable, l.unroutable = l.fenced && w.r.IntN(4) == 0, w.r.IntN(10) == 0
	switch n := w.r.IntN(30); {
	case n == 0:
		l.exchange = "x1"
	case n < 4 && l.fenced:
		l.admission = Denied
	case n == 4 && l.fenced:
		l.admission = Known
	}
	if w.r.IntN(30) == 0 {
		l.lock, l.size = "y", MaxTxBytes/3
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
	case wire.ChannelOpenOK:
		if ch != nil {
			ch.opened = true
		}
	case wire.ChannelClose:
		if ch == nil {
			w.fail("the worker hears of the end of channel %d, which it does not use", id)
			return true
		}
		w.toSidecar = append(w.toSidecar, sheet{channel: id, method: wire.ChannelCloseOK})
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
		case m == wire.BasicAck && !l.answered && l.admission != Known:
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

// names are the methods of the protocol that a session acts on.
var names = map[string]wire.Method{
	"channel.open": wire.ChannelOpen, "channel.open-ok": wire.ChannelOpenOK, "channel.close": wire.ChannelClose, "channel.close-ok": wire.ChannelCloseOK,
	"confirm.select": wire.ConfirmSelect, "tx.select": wire.TxSelect, "tx.commit": wire.TxCommit, "tx.commit-ok": wire.TxCommitOK,
	"basic.ack": wire.BasicAck, "basic.nack": wire.BasicNack, "basic.publish": wire.BasicPublish,
	"basic.reject": wire.BasicReject, "basic.return": wire.BasicReturn, "connection.close": wire.ConnectionClose,
	"tx.rollback": wire.TxRollback, "basic.qos": wire.BasicQos, "basic.consume": wire.BasicConsume, "basic.cancel": wire.BasicCancel,
	"basic.cancel-ok": wire.BasicCancelOK, "basic.deliver": wire.BasicDeliver,
	"basic.recover": wire.BasicRecover, "basic.recover-ok": wire.BasicRecoverOK,
	"basic.get": wire.BasicGet, "basic.get-ok": wire.BasicGetOK, "basic.get-empty": wire.BasicGetEmpty,
}

// String writes a frame: its method, its channel, and which message it is about.
func (s sheet) String() string {
	text := ""
	for n, m := range names {
		if m == s.method {
			text = fmt.Sprintf("%s %d", n, s.channel)
		}
	}
	if s.letter != nil {
		text += " " + s.letter.String()
	}
	switch s.method {
	case wire.BasicDeliver, wire.BasicGetOK:
		d, _ := wire.ParseDelivery(s.method, s.frame.Payload())
		text += strings.TrimSuffix(fmt.Sprintf(" %d %s", d.Tag, d.Consumer), " ")
	case wire.BasicConsume:
		c, _ := wire.ParseConsume(s.frame.Payload())
		text += " " + c.Tag + " " + c.Queue
	case wire.BasicCancel, wire.BasicCancelOK:
		name, _ := wire.ParseName(s.frame.Payload())
		text += " " + name
	case wire.BasicGet:
		g, _ := wire.ParseGet(s.frame.Payload())
		text += " " + g.Queue
	case wire.BasicQos:
		q, _ := wire.ParseQos(s.frame.Payload())
		if text += fmt.Sprintf(" %d", q.Messages); q.Global {
			text += " global"
		}
	case wire.BasicReject:
		if s.letter == nil {
			a, _ := wire.ParseAcknowledgement(s.method, s.frame.Payload())
			text += fmt.Sprintf(" %d", a.Tag)
		}
	case wire.BasicAck, wire.BasicNack:
		tag, multiple, _ := wire.ParseAck(s.frame.Payload())
		text += fmt.Sprintf(" %d", tag)
		if multiple {
			text += " multiple"
		}
	}
	return text
}

// frames splits the frames of the sidecar.
func frames(b []byte) (out []wire.Frame) {
	if len(b) == 0 {
		return nil
	}
	r := bufio.NewReaderSize(bytes.NewReader(b), len(b))
	for {
		f, err := wire.ReadFrame(r, 1<<20)
		if err != nil {
			return out
		}
		out = append(out, f)
	}
}

// returned is the header of a message that comes back.
func returned(id uint16, l *letter) wire.Frame {
	table := wire.AppendTextField(nil, fence.HeaderCommitID, fmt.Sprint(l.n))
	props := binary.BigEndian.AppendUint32([]byte{1 << 5, 0}, uint32(len(table)))
	return wire.Header{Properties: append(props, table...)}.Append(nil, id)
}

// planned makes the commit that a letter needs at the end of its transaction.
func planned(l *letter) *Planned {
	return &Planned{Ref: leaseclient.Ref{LockKey: l.lock}, Commit: leaseclient.Commit{ID: fmt.Sprint(l.n)}}
}

// accepted makes the commit of a letter.
func accepted(l *letter) *fence.Accepted {
	prior := leaseclient.Outcome("")
	if l.admission == Known {
		prior = leaseclient.OutcomeConfirmed
	}
	return fence.NewAccepted(leaseclient.Commit{ID: fmt.Sprint(l.n)}, fence.Stamp{}, nil, 0, prior)
}
