package state

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"slices"

	"github.com/starintel/fencerider/fence/atomicfile"
)

// image is the in-memory copy of the state file's contents.
type image struct {
	text []byte
	file atomicfile.DoubleBuffer
	// full is set when a list has run out of padding for new entries. The whole text must then be
	// rebuilt before it is written.
	full bool
}

// set overwrites the image at the given offset, and marks that range as changed.
func (m *image) set(at int, text []byte) {
	copy(m.text[at:], text)
	m.file.MarkChanged(atomicfile.Span{From: at, To: at + len(text)})
}

func spaces(n int) []byte { return bytes.Repeat([]byte{' '}, n) }

// list is a JSON array in the state file that is edited in place, so its entries never move. Adding
// an entry overwrites the padding spaces after the last entry, and removing an entry overwrites it
// with spaces.
type list[K cmp.Ordered, V Lease | Job] struct {
	entries map[K]*entry[V]
	added   uint64
	// tail and end are the start and end offsets of the padding that is available for new entries.
	tail, end int
}

// entry is one element of a list.
type entry[V Lease | Job] struct {
	value V
	// text is a comma followed by the value's JSON, and at is its offset in the file. For the first
	// entry of a list, the file has a space in place of the comma.
	text []byte
	at   int
	// number is a sequence number that orders entries by when they were last changed.
	number uint64
}

// change adds or replaces the entry for each key in changes. A nil value removes the entry.
func (l *list[K, V]) change(m *image, changes map[K]*V) {
	for _, key := range slices.Sorted(maps.Keys(changes)) {
		l.remove(m, key)
		if v := changes[key]; v != nil {
			l.add(m, key, *v)
		}
	}
}

// add appends an entry for key, which must not be in the list yet.
func (l *list[K, V]) add(m *image, key K, v V) {
	text, _ := json.Marshal(v) //nolint:errchkjson // leases and jobs have only strings, numbers and booleans
	if l.entries == nil {
		l.entries = map[K]*entry[V]{}
	}
	l.added++
	e := &entry[V]{value: v, text: slices.Concat([]byte{','}, text), at: l.tail, number: l.added}
	l.entries[key] = e
	l.tail += len(e.text)
	m.full = m.full || l.tail > l.end
	if m.full {
		return
	}
	m.set(e.at, e.text)
	if len(l.entries) == 1 {
		m.text[e.at] = ' '
	}
}

// remove removes the entry for key, if it exists.
func (l *list[K, V]) remove(m *image, key K) {
	e := l.entries[key]
	delete(l.entries, key)
	if e == nil || m.full {
		return
	}
	wasFirst := m.text[e.at] == ' '
	m.set(e.at, spaces(len(e.text)))
	if wasFirst && len(l.entries) > 0 {
		m.set(e.at+bytes.IndexByte(m.text[e.at:], ','), spaces(1))
	}
}

// ordered returns the entries in file order.
func (l *list[K, V]) ordered() []*entry[V] {
	return slices.SortedFunc(maps.Values(l.entries), func(a, b *entry[V]) int { return cmp.Compare(a.number, b.number) })
}

// values returns the values of all entries in file order.
func (l *list[K, V]) values() (all []V) {
	for _, e := range l.ordered() {
		all = append(all, e.value)
	}
	return all
}

// size returns the total encoded size of all entries, in bytes.
func (l *list[K, V]) size() (n int) {
	for _, e := range l.entries {
		n += len(e.text)
	}
	return n
}

// layOut appends the list to m.text as a JSON field with the given name, leaving padding bytes of
// spaces for future entries.
func (l *list[K, V]) layOut(m *image, name string, padding int) {
	m.text = append(m.text, `,"`+name+`":[`...)
	for i, e := range l.ordered() {
		e.at = len(m.text)
		m.text = append(m.text, e.text...)
		if i == 0 {
			m.text[e.at] = ' '
		}
	}
	l.tail, l.end = len(m.text), len(m.text)+padding
	m.text = append(append(m.text, spaces(padding)...), ']')
}
