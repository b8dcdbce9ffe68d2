package session

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/starintel/fencerider/rabbit/wire"
)

// TestConversations plays the conversations in testdata. A line without indentation comes in: from
// the worker, together with what policy and gate say about a message, from the broker, from the
// pool of leases, or from the connection. The indented lines behind it are everything that goes
// out. A lease is named by the broker's tag of its delivery. Odd tags are of one target, and even
// tags of another one.
func TestConversations(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no conversations: %v", err)
	}
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, text := range strings.Split(strings.TrimSpace(string(b)), "\n\n") {
			title, lines, _ := strings.Cut(text, "\n")
			t.Run(filepath.Base(file)+"/"+strings.TrimPrefix(title, "# "), func(t *testing.T) { converse(t, lines) })
		}
	}
}

// converse plays one conversation.
func converse(t *testing.T, text string) {
	w := newWorld(1, sound, true)
	w.talks, w.s.rules.Returns = true, 1
	w.rule.Alone, w.rule.Requeue, w.rule.KeepChannel = true, false, true
	for _, line := range strings.Split(text, "\n") {
		if strings.HasPrefix(line, " ") || strings.HasPrefix(line, "#") {
			continue
		}
		who, what, ok := strings.Cut(line, "> ")
		if !ok {
			t.Fatalf("%q is not a line of a conversation", line)
		}
		w.hears(t, who, strings.Fields(what))
		for w.err == nil && (w.goesOn() || w.flushes() || w.forwards()) {
		}
	}
	got := strings.Join(w.trace, "\n")
	var want []string
	for _, line := range strings.Split(text, "\n") {
		if !strings.HasPrefix(line, "#") {
			want = append(want, line)
		}
	}
	if w.err != nil || got != strings.Join(want, "\n") {
		t.Errorf("%v\n%s\nwant\n%s", w.err, got, text)
	}
}

// goesOn does what the sidecar does by itself: it asks the gate about a transaction, ends cancelled
// waits, and sends its own frames.
func (w *world) goesOn() bool {
	for _, j := range w.awaited {
		if j.stopped {
			w.acquires(j, errBusy)
			return true
		}
	}
	return (w.committing != nil || w.s.Due()) && w.decides()
}

// leaseSays plays what becomes of the lease of a job.
func (w *world) leaseSays(j *job, what string) {
	if what == "lost" {
		w.loseLease(j)
		return
	}
	w.say("lease> %d %s", j.p.tag, what)
	switch {
	case !slices.Contains(w.awaited, j):
		w.fail("the lease of delivery %d is not awaited", j.p.tag)
	case what == "busy":
		w.waits(j)
	default:
		w.acquires(j, nil)
	}
}

// hears plays one line that comes in.
func (w *world) hears(t *testing.T, who string, words []string) {
	t.Helper()
	if who == "connection" {
		if words[0] == "lost" {
			w.loses()
			return
		}
		w.say("connection> ends")
		w.settles(w.s.End())
		return
	}
	number := func(i int) uint64 {
		if len(words) <= i {
			t.Fatalf("%s> %v says too little", who, words)
		}
		n, err := strconv.ParseUint(words[i], 10, 16)
		if err != nil {
			t.Fatalf("%s> %v: %v", who, words, err)
		}
		return n
	}
	m, ok := names[words[0]]
	if who == "lease" {
		w.leaseSays(w.parcels[number(0)-1].job, words[1])
		return
	}
	if who == "time" {
		d, err := time.ParseDuration(words[0])
		if err != nil {
			t.Fatal(err)
		}
		w.say("time> %s", words[0])
		w.now = w.now.Add(d)
		w.advances()
		return
	}
	id := uint16(number(1))
	switch {
	case !ok:
		t.Fatalf("%s> %v: unknown method", who, words)
	case who == "worker":
		s := sheet{channel: id, method: m}
		switch m {
		case wire.BasicPublish:
			s.letter = w.letterOf(t, id, words[2:])
		case wire.BasicConsume:
			s.consumer = &consumer{tag: words[2], queue: words[3]}
			s.frame = wire.AppendMethod(nil, id, m, consumeArgs(words[3], words[2], 1))
		case wire.BasicCancel:
			s.consumer = &consumer{tag: words[2]}
			s.frame = wire.AppendMethod(nil, id, m, append(wire.AppendShort(nil, words[2]), 0))
		case wire.BasicGet:
			s.frame = wire.AppendMethod(nil, id, m, append(wire.AppendShort([]byte{0, 0}, words[2]), 0))
		case wire.BasicQos:
			s.frame = wire.Qos{Messages: uint16(number(2)), Global: len(words) > 3}.Append(nil, id)
		case wire.BasicAck:
			s.frame = wire.Ack{Tag: number(2), Multiple: len(words) > 3}.Append(nil, id, m)
		default:
		}
		w.toSidecar = append(w.toSidecar, s)
		w.decides()
		return
	case m == wire.BasicAck, m == wire.BasicNack:
		f := wire.Frame(wire.AppendAck(nil, id, number(2)))
		if m == wire.BasicNack {
			f = wire.AppendNack(nil, id, number(2))
		}
		if len(words) > 3 {
			f[len(f)-2] = 1
		}
		// The model's broker notes this when it confirms a message. It does not run here.
		for _, l := range w.letters {
			l.answered = m == wire.BasicAck
		}
		w.fromBroker = append(w.fromBroker, f)
	case m == wire.BasicDeliver, m == wire.BasicGetOK:
		if w.broker[id] == nil {
			w.broker[id] = &side{}
		}
		var c *consumer
		if m == wire.BasicDeliver {
			c = &consumer{tag: words[3]}
		}
		w.delivers(id, w.broker[id], c)
		w.parcels[len(w.parcels)-1].target = int(number(2) % 2)
		for len(w.fromBroker) > 1 {
			w.sidecarReads()
		}
	case m == wire.BasicCancelOK:
		w.fromBroker = append(w.fromBroker, wire.AppendMethod(nil, id, m, wire.AppendShort(nil, words[2])))
	case m == wire.ChannelClose:
		w.troubled = true
		w.fromBroker = append(w.fromBroker, wire.Close{Code: 404, Text: strings.Join(words[2:], " "), Method: wire.BasicPublish}.Append(nil, id, m))
	default:
		for _, l := range w.letters {
			l.answered = l.answered || m == wire.TxCommitOK
		}
		w.fromBroker = append(w.fromBroker, wire.AppendMethod(nil, id, m, nil))
	}
	w.sidecarReads()
}

// letterOf reads a message: its name, its admission, and its exchange.
func (w *world) letterOf(t *testing.T, id uint16, words []string) *letter {
	t.Helper()
	l := &letter{n: len(w.letters), name: words[0], channel: id, fenced: true, exchange: "good"}
	switch words[1] {
	case "accepted":
	case "refused":
		l.admission = Denied
	case "known":
		l.admission = Known
	case "free":
		l.fenced = false
	default:
		t.Fatalf("%v: want accepted, refused, known or free", words)
	}
	l.said = " " + strings.Join(words[1:], " ")
	if len(words) > 2 {
		l.exchange = words[2]
	}
	w.letters = append(w.letters, l)
	return l
}
