package deadletters

import (
	"context"
	"encoding/binary"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/rabbit/wire"
)

// noon is the present of these tests.
var noon = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

func hour(h int) time.Time { return noon.Add(time.Duration(h-12) * time.Hour) }

// testMessage describes a dead letter.
type testMessage struct {
	id, kind, body string
	// deaths has the latest one first.
	deaths []death
	// headers has names and texts in turn.
	headers []string
	// fields has further headers, already encoded.
	fields []byte
}

func died(queue, reason string, at time.Time) death {
	return death{queue: queue, reason: reason, keys: []string{queue}, at: leaseclient.StoreTime(at.UnixMilli()), count: 1}
}

func rejected(queue string, at time.Time) []death { return []death{died(queue, "rejected", at)} }

func sized(kind byte, content []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{kind}, uint32(len(content))), content...)
}

func (d death) encode() []byte {
	entry := wire.AppendTextField(nil, "queue", d.queue)
	entry = wire.AppendTextField(entry, "reason", d.reason)
	entry = wire.AppendTextField(entry, "exchange", d.exchange)
	entry = wire.AppendIntField(entry, "count", d.count)
	entry = wire.AppendTextsField(entry, "routing-keys", d.keys)
	entry = binary.BigEndian.AppendUint64(append(wire.AppendShort(entry, "time"), 'T'), uint64(d.at/1000))
	return sized('F', entry)
}

func (g testMessage) message(t testing.TB) *messageDigester {
	t.Helper()
	var entries []byte
	headers := slices.Clone(g.fields)
	for pair := range slices.Chunk(append([]string{"type", g.kind}, g.headers...), 2) {
		headers = wire.AppendTextField(headers, pair[0], pair[1])
	}
	for _, d := range g.deaths {
		entries = append(entries, d.encode()...)
	}
	if entries != nil {
		headers = append(wire.AppendShort(headers, "x-death"), sized('A', entries)...)
	}
	none, err := wire.ParseProperties([]byte{0, 0})
	require.NoError(t, err)
	properties, err := wire.ParseProperties(none.Rewrite(nil, headers, g.id))
	require.NoError(t, err)
	m := newMessageDigester(properties, "jobs")
	_, _ = m.Write([]byte(g.body))
	return m
}

// fixture is a scan of the queue jobs, whose source has its letters in memory.
type fixture struct {
	Scan
	messages []Message
	// leadsTo has the queues to which each queue dead-letters its messages.
	leadsTo map[string][]string
	// rows is the journal, which fails with journalErr.
	rows       []journal.Row
	journalErr error
	// changed has the places of the letters that have left the queue, and recorded those that the audit has got.
	changed, recorded []int
	out, remarks      strings.Builder
}

func newFixture(t *testing.T, messages ...testMessage) *fixture {
	t.Helper()
	f := &fixture{}
	for place, g := range messages {
		l := g.message(t).describe(noon)
		l.position = place
		f.messages = append(f.messages, l)
	}
	f.Scan = Scan{
		Queues:   Queues{VHost: "/", Queue: "jobs"},
		Source:   f,
		Failures: func(context.Context) ([]journal.Row, error) { return f.rows, f.journalErr },
		Record:   func(_ Verb, messages []Message) { f.recorded = append(f.recorded, positions(messages)...) },
		Printer:  Printer{Out: &f.out, Progress: &f.remarks},
	}
	return f
}

func (f *fixture) deadLetterDestinations(_ context.Context, queue string) ([]string, error) {
	return f.leadsTo[queue], nil
}

func (f *fixture) scan(_ context.Context, _ Queues, t scanTask) error {
	chosen, err := t.choose(slices.Clone(f.messages))
	if len(chosen) > 0 {
		f.changed = append(f.changed, positions(chosen)...)
		t.onApplied(chosen)
	}
	return err
}

func positions(messages []Message) (all []int) {
	for _, msg := range messages {
		all = append(all, msg.position)
	}
	return all
}

// addFailure adds a row to the journal, behind the newer ones. It returns that row for further changes.
func (f *fixture) addFailure(key, text, id, digest string) *journal.Row {
	f.rows = append(f.rows, journal.Row{
		Lock:   leaseclient.Identity{TargetID: key},
		Error:  text,
		Label:  jobs.Label{Queue: "jobs", MessageID: id},
		Digest: digest,
	})
	return &f.rows[len(f.rows)-1]
}
