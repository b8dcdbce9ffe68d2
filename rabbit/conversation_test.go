package rabbit

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/rabbit/wire"
)

// TestConversations plays the conversations in testdata. A line without indentation comes in: from
// the worker, together with what policy and gate say about a message, from the broker, from the
// pool of leases, or from the connection. The indented lines behind it are everything that goes
// out. A lease is named by the broker's tag of its delivery. Odd tags are of one target, and even
// tags of another one.
func TestConversations(t *testing.T) {
	files, err := filepath.Glob("testdata/conversations/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no conversations: %v", err)
	}
	for _, file := range files {
		b, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, text := range strings.Split(strings.TrimSpace(string(b)), "\n\n") {
			title, lines, _ := strings.Cut(text, "\n")
			t.Run(filepath.Base(file)+"/"+strings.TrimPrefix(title, "# "), func(t *testing.T) { converse(t, lines) })
		}
	}
}

// converse plays one conversation.
func converse(t *testing.T, text string) {
	w := newWorld(1, true)
	w.connect(modelPolicies()[0], 1, 0)
	want := slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool { return strings.HasPrefix(line, "#") })
	in := slices.DeleteFunc(slices.Clone(want), func(line string) bool { return strings.HasPrefix(line, " ") })
	w.script = func(wk wakeup) {
		switch {
		case w.sidecarReads() || w.writes(wk) || w.returns() || w.endsCancelledWait():
		case wk.after > 0:
			w.passes(wk.after)
		case !wk.commands:
			w.fail("the loop takes no command")
		case len(in) == 0:
			w.loud = false
			w.loses()
			w.l.onCommands(nil)
		default:
			w.say("%s", in[0])
			who, what, _ := strings.Cut(in[0], "> ")
			in = in[1:]
			w.hears(t, who, strings.Fields(what))
		}
	}
	if err := w.run(); err != nil || !slices.Equal(w.trace, want) {
		t.Errorf("%v\n%s\nwant\n%s", err, strings.Join(w.trace, "\n"), text)
	}
}

// endsCancelledWait ends a wait for a lease that the loop has cancelled.
func (w *world) endsCancelledWait() bool {
	i := slices.IndexFunc(w.awaited, func(j *job) bool { return j.ctx.Err() != nil })
	if i >= 0 {
		w.acquires(w.awaited[i], false)
	}
	return i >= 0
}

// leaseSays plays what becomes of the lease of a job.
func (w *world) leaseSays(j *job, what string) {
	if what == "lost" {
		w.loseLease(j)
		return
	}
	switch {
	case what == "disturbed":
		j.needsRerun = true
	case !slices.Contains(w.awaited, j):
		w.fail("the lease of delivery %d is not awaited", j.p.tag)
	case what == "busy":
		w.isBusy(j)
	default:
		w.acquires(j, true)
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
		w.l.onCommands(nil)
		return
	}
	number := func(i int) uint64 {
		if len(words) <= i {
			t.Fatalf("%s> %v says too little", who, words)
		}
		n, err := strconv.ParseUint(words[i], 10, 16)
		require.NoError(t, err, "%s %v", who, words)
		return n
	}
	m, ok := names[words[0]]
	if who == "lease" {
		w.leaseSays(w.parcels[number(0)-1].job, words[1])
		return
	}
	if who == "time" {
		d, err := time.ParseDuration(words[0])
		require.NoError(t, err)
		w.passes(d)
		return
	}
	id := uint16(number(1))
	switch {
	case !ok:
		t.Fatalf("%s> %v: unknown method", who, words)
	case who == "worker":
		s := modelFrame{channel: id, method: m}
		switch m {
		case wire.BasicPublish:
			s.message = w.messageOf(t, id, words[2:])
		case wire.BasicConsume:
			s.frame = wire.AppendMethod(nil, id, m, w.consumeArgs(&consumer{tag: words[2], queue: words[3]}, 1))
		case wire.BasicCancel:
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
		w.handOverCommands(1)
		return
	case m == wire.BasicAck, m == wire.BasicNack:
		f := wire.Frame(wire.AppendAck(nil, id, number(2)))
		if m == wire.BasicNack {
			f = wire.AppendNack(nil, id, number(2))
		}
		if len(words) > 3 {
			f[len(f)-2] = 1
		}
		w.fromBroker = append(w.fromBroker, f)
	case m == wire.BasicDeliver, m == wire.BasicGetOK:
		if w.broker[id] == nil {
			w.broker[id] = &channelState{}
		}
		var c *consumer
		if m == wire.BasicDeliver {
			c = &consumer{tag: words[3], of: w.consumers[0]}
		}
		w.delivers(id, w.broker[id], c)
	case m == wire.BasicCancel, m == wire.BasicCancelOK:
		w.fromBroker = append(w.fromBroker, wire.AppendMethod(nil, id, m, wire.AppendShort(nil, words[2])))
	case m == wire.ChannelClose:
		w.troubled = true
		w.fromBroker = append(w.fromBroker, wire.Close{Code: 404, Text: "NOT_FOUND - " + strings.Join(words[2:], " "), Method: wire.BasicPublish}.Append(nil, id, m))
	default:
		w.fromBroker = append(w.fromBroker, wire.AppendMethod(nil, id, m, nil))
	}
}

// messageOf reads a message: its name, its admission, and its exchange.
func (w *world) messageOf(t *testing.T, id uint16, words []string) *modelMessage {
	t.Helper()
	l := &modelMessage{n: len(w.letters), name: words[0], channel: id, rule: "x", exchange: "good"}
	switch words[1] {
	case "accepted":
	case "refused", "free":
		l.rule = words[1]
	case "known":
		l.known = true
	default:
		t.Fatalf("%v: want accepted, refused, known or free", words)
	}
	if len(words) > 2 {
		l.exchange = words[2]
	}
	w.letters = append(w.letters, l)
	return l
}
