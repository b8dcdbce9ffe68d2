package deadletters

import (
	"context"
	"crypto/sha256"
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

// given describes a dead letter.
type given struct {
	id, kind, body string
	// deaths has the latest one first.
	deaths []death
	// headers has names and texts in turn.
	headers []string
}

func died(queue, reason string, at time.Time) death {
	return death{queue: queue, reason: reason, routingKey: queue, at: leaseclient.StoreTime(at.UnixMilli()), count: 1}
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
	keys := sized('S', []byte(d.routingKey))
	if d.hadCC {
		keys = append(keys, sized('S', []byte("copy"))...)
	}
	entry = append(wire.AppendShort(entry, "routing-keys"), sized('A', keys)...)
	entry = binary.BigEndian.AppendUint64(append(wire.AppendShort(entry, "time"), 'T'), uint64(d.at/1000))
	return sized('F', entry)
}

func (g given) message(t testing.TB) message {
	t.Helper()
	var headers, entries []byte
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
	sum := sha256.Sum256([]byte(g.body))
	return message{properties: properties, size: len(g.body), bodySum: sum[:], body: []byte(g.body)}
}

// fixture is a scan of the queue jobs, whose way has its letters in memory.
type fixture struct {
	Scan
	letters []Letter
	// omitsBodies makes the way read a body only on demand, like [Inside].
	omitsBodies bool
	// rows is the journal, which fails with journalErr.
	rows       []journal.Row
	journalErr error
	// changed has the places of the letters that have left the queue, and recorded those that the audit has got.
	changed, recorded []int
	out, remarks      strings.Builder
}

func newFixture(t *testing.T, letters ...given) *fixture {
	t.Helper()
	f := &fixture{}
	for place, g := range letters {
		m := g.message(t)
		l := m.describe("jobs", noon)
		l.Name = m.name()
		l.place = place
		f.letters = append(f.letters, l)
	}
	f.Scan = Scan{
		Way:      f,
		VHost:    "/",
		Queue:    "jobs",
		Failures: func(context.Context) ([]journal.Row, error) { return f.rows, f.journalErr },
		Record:   func(_ Verb, letters []Letter) { f.recorded = append(f.recorded, places(letters)...) },
		Now:      func() time.Time { return noon },
		Out:      &f.out,
		Progress: &f.remarks,
	}
	return f
}

func (f *fixture) run(_ context.Context, _ Scan, t task) error {
	all := slices.Clone(f.letters)
	for i := range all {
		if f.omitsBodies && !t.needsDigests {
			all[i].Digest = ""
		}
	}
	chosen, err := t.choose(all)
	if len(chosen) > 0 {
		f.changed = append(f.changed, places(chosen)...)
		t.changed(chosen)
	}
	return err
}

func places(letters []Letter) (all []int) {
	for _, l := range letters {
		all = append(all, l.place)
	}
	return all
}

// fails adds a row to the journal, behind the newer ones. It returns that row for further changes.
func (f *fixture) fails(key, text, id, digest string) *journal.Row {
	f.rows = append(f.rows, journal.Row{
		Lock:   leaseclient.Identity{TargetID: key},
		Error:  text,
		Label:  jobs.Label{Queue: "jobs", MessageID: id},
		Digest: digest,
	})
	return &f.rows[len(f.rows)-1]
}
