package jsonedit

import (
	"bytes"
	"encoding/json"
	"fmt"
	"iter"
	"slices"
)

// span has the offsets of one field in the text of its object: of the name with its quotes, and of the value. Offsets
// have 32 bits, because a body of 8 MB can hold more than a million fields.
type span struct {
	key0, key1, val0, val1 uint32
}

// relativeTo returns the span with offsets that count from the given one.
func (m span) relativeTo(from uint32) span {
	return span{m.key0 - from, m.key1 - from, m.val0 - from, m.val1 - from}
}

// is reports whether the field has this name, however the name is escaped.
func (m span) is(src []byte, name string) bool {
	raw := src[m.key0:m.key1]
	if len(raw)-2 == len(name) {
		// Escapes only make a name longer, so names of equal length can be compared byte by byte.
		return string(raw[1:len(raw)-1]) == name
	}
	return len(raw)-2 > len(name) && bytes.IndexByte(raw, '\\') >= 0 && unquote(raw) == name
}

// Object is a validated JSON object with an index of its top-level fields. It refers to the parsed text, and is safe
// for concurrent readers.
type Object struct {
	src    []byte
	fields []span
}

// Field is a name and the JSON text of its value.
type Field struct {
	Name  string
	Value []byte
}

// ParseObject validates a whole text and indexes its outermost object. It returns [ErrNotObject] for valid JSON that is
// not an object, and otherwise the errors of [Parse].
func ParseObject(src []byte, limits Limits) (*Object, error) {
	// Most documents have few fields.
	o := Object{fields: make([]span, 0, 8)}
	v, err := parse(src, limits, func(m span) { o.fields = append(o.fields, m) })
	if err != nil {
		return nil, err
	}
	if v.Kind() != Container {
		return nil, ErrNotObject
	}
	o.src = v.raw
	return &o, nil
}

// Object indexes the fields of a value. It returns false if the value is not an object.
func (v Value) Object() (*Object, bool) {
	if v.Kind() != Container {
		return nil, false
	}
	o := &Object{src: v.raw, fields: make([]span, 0, 8)}
	s := rescan(v.raw)
	_ = s.object(func(m span) { o.fields = append(o.fields, m) })
	return o, true
}

// Bytes returns the object as it is written. The caller must not change it.
func (o *Object) Bytes() []byte { return o.src }

// Empty reports whether the object has no fields.
func (o *Object) Empty() bool { return len(o.fields) == 0 }

// Field returns the value of the last field with this name.
func (o *Object) Field(name string) (Value, bool) {
	for i := len(o.fields) - 1; i >= 0; i-- {
		if m := o.fields[i]; m.is(o.src, name) {
			return Value{raw: o.src[m.val0:m.val1:m.val1]}, true
		}
	}
	return Value{}, false
}

// Names iterates over the unescaped names of all fields in the order of the text, including duplicates.
func (o *Object) Names() iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, m := range o.fields {
			if !yield(unquote(o.src[m.key0:m.key1])) {
				return
			}
		}
	}
}

// All iterates over the names and values of all fields in the order of the text, including duplicates.
func (o *Object) All() iter.Seq2[string, Value] {
	return func(yield func(string, Value) bool) {
		for _, m := range o.fields {
			if !yield(unquote(o.src[m.key0:m.key1]), Value{raw: o.src[m.val0:m.val1:m.val1]}) {
				return
			}
		}
	}
}

// Without returns a copy of the object without the fields of the given names. Each field is removed with the comma and
// the white space that separate it from its neighbour. All other bytes are kept.
func (o *Object) Without(names ...string) []byte {
	kept, _ := o.strip(names, 0)
	return kept
}

// With returns a copy of the object with the given fields at its end, in order. Other fields of the same names are
// removed as by [Object.Without]. With returns an error if a value is not JSON.
func (o *Object) With(set ...Field) ([]byte, error) {
	if len(set) == 0 {
		return append([]byte(nil), o.Bytes()...), nil
	}
	room := 0
	names := make([]string, len(set))
	for i, m := range set {
		if _, err := Parse(m.Value, Limits{}); err != nil {
			return nil, fmt.Errorf("set field %q: %w", m.Name, err)
		}
		names[i] = m.Name
		room += len(m.Name) + len(m.Value) + 8
	}
	kept, end := o.strip(names, room)
	// The new fields directly follow the last value that was kept. So the white space before the closing brace stays in
	// place, and a second call changes nothing.
	tail := append([]byte(nil), kept[end:]...)
	out := kept[:end]
	for i, m := range set {
		if i > 0 || end > 1 {
			out = append(out, ',')
		}
		out = append(out, quote(m.Name)...)
		out = append(out, ':')
		out = append(out, m.Value...)
	}
	return append(out, tail...), nil
}

// strip copies the object without the fields of these names. end is the offset in the copy after the last kept field,
// or after the opening brace if no field was kept. room is spare capacity for the caller.
//
// The white space after the opening brace and before the closing brace stays. Of the two separators around a removed
// field, the later one stays.
func (o *Object) strip(names []string, room int) (kept []byte, end int) {
	out := make([]byte, 0, len(o.src)+room)
	if len(o.fields) == 0 {
		return append(out, o.src...), 1
	}
	out = append(out, o.src[:o.fields[0].key0]...)
	end = 1
	for i, m := range o.fields {
		if o.named(m, names) {
			continue
		}
		from := m.key0
		if end > 1 {
			from = o.fields[i-1].val1
		}
		out = append(out, o.src[from:m.val1]...)
		end = len(out)
	}
	return append(out, o.src[o.fields[len(o.fields)-1].val1:]...), end
}

// named reports whether the field has one of the names.
func (o *Object) named(m span, names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return m.is(o.src, name) })
}

// quote encodes a name as a JSON string. Names are constants, or ids that were validated as UTF-8, so the encoder
// cannot fail. It escapes more than necessary, which CouchDB accepts.
func quote(name string) []byte {
	if plainName(name) {
		out := make([]byte, 0, len(name)+2)
		return append(append(append(out, '"'), name...), '"')
	}
	out, err := json.Marshal(name)
	if err != nil {
		// Marshalling a string cannot fail.
		panic(fmt.Sprintf("quote a field name: %v", err))
	}
	return out
}

// plainName reports whether the encoder would write a name without any escape.
func plainName(name string) bool {
	for i := range len(name) {
		switch c := name[i]; {
		case c < 0x20, c > 0x7e, c == '"', c == '\\', c == '<', c == '>', c == '&':
			return false
		}
	}
	return true
}

// Quote writes a string as a JSON string, for values that go into [Object.With].
func Quote(text string) []byte { return quote(text) }
