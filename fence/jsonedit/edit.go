package jsonedit

import (
	"bytes"
	"encoding/json"
	"fmt"
	"iter"
	"slices"
)

// span locates one field within its object's JSON: the start and end offsets of the quoted name,
// and those of the value. The offsets are 32 bits wide to save memory, because an 8 MB body can
// contain more than a million fields.
type span struct {
	key0, key1, val0, val1 uint32
}

// relativeTo returns the span with from subtracted from each of its offsets.
func (m span) relativeTo(from uint32) span {
	return span{m.key0 - from, m.key1 - from, m.val0 - from, m.val1 - from}
}

// is reports whether the field's name equals name after unescaping.
func (m span) is(src []byte, name string) bool {
	raw := src[m.key0:m.key1]
	if len(raw)-2 == len(name) {
		// Escapes only make a name longer, so names of equal length can be compared byte by byte.
		return string(raw[1:len(raw)-1]) == name
	}
	return len(raw)-2 > len(name) && bytes.IndexByte(raw, '\\') >= 0 && unquote(raw) == name
}

// Object is a validated JSON object with an index of its top-level fields. It references the parsed
// input instead of copying it, and is safe for concurrent reads.
type Object struct {
	src    []byte
	fields []span
}

// Field is an object field to set: its name, and its value encoded as JSON.
type Field struct {
	Name  string
	Value []byte
}

// ParseObject validates all of src and indexes the fields of its top-level object. It returns
// [ErrNotObject] if src is valid JSON but not an object. Its other errors are the same as those of
// [Parse].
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

// Object indexes the fields of v and returns the result. It returns false if v is not an object.
func (v Value) Object() (*Object, bool) {
	if v.Kind() != Container {
		return nil, false
	}
	o := &Object{src: v.raw, fields: make([]span, 0, 8)}
	s := rescan(v.raw)
	_ = s.object(func(m span) { o.fields = append(o.fields, m) })
	return o, true
}

// Bytes returns the object's original JSON. The caller must not modify the returned slice.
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

// Names iterates over the unescaped names of all fields in source order, including duplicates.
func (o *Object) Names() iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, m := range o.fields {
			if !yield(unquote(o.src[m.key0:m.key1])) {
				return
			}
		}
	}
}

// All iterates over the names and values of all fields in source order, including duplicates.
func (o *Object) All() iter.Seq2[string, Value] {
	return func(yield func(string, Value) bool) {
		for _, m := range o.fields {
			if !yield(unquote(o.src[m.key0:m.key1]), Value{raw: o.src[m.val0:m.val1:m.val1]}) {
				return
			}
		}
	}
}

// Without returns a copy of the object with the named fields removed. Each field is removed
// together with the comma and white space that separate it from its neighbor. All other bytes are
// preserved.
func (o *Object) Without(names ...string) []byte {
	kept, _ := o.strip(names, 0)
	return kept
}

// With returns a copy of the object with the given fields appended in order. Existing fields with
// the same names are removed, as in [Object.Without]. With returns an error if a value is not valid
// JSON.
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
	// Insert the new fields directly after the last remaining value. This preserves the white space
	// before the closing brace, and makes With idempotent.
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

// strip returns a copy of the object with the named fields removed. end is the offset in the copy
// just after the last remaining field, or just after the opening brace if no field remains. room is
// extra capacity to allocate for the caller to append to.
//
// White space after the opening brace and before the closing brace is preserved. When a field
// between two others is removed, the separator before it is dropped and the separator after it is
// kept.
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

// named reports whether the name of the field m is in names.
func (o *Object) named(m span, names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return m.is(o.src, name) })
}

// quote encodes name as a JSON string. Encoding can't fail, because names are either constants or
// IDs that were validated as UTF-8. The encoder escapes more characters than necessary, which
// CouchDB accepts.
func quote(name string) []byte {
	if plainName(name) {
		out := make([]byte, 0, len(name)+2)
		return append(append(append(out, '"'), name...), '"')
	}
	out, err := json.Marshal(name)
	if err != nil {
		panic(fmt.Sprintf("quote a field name: %v", err))
	}
	return out
}

// plainName reports whether name is printable ASCII that [json.Marshal] would not escape.
func plainName(name string) bool {
	for i := range len(name) {
		switch c := name[i]; {
		case c < 0x20, c > 0x7e, c == '"', c == '\\', c == '<', c == '>', c == '&':
			return false
		}
	}
	return true
}

// Quote encodes text as a JSON string, for use as a field value in [Object.With].
func Quote(text string) []byte { return quote(text) }
