package jsonedit

import (
	"bytes"
	"iter"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// Kind is the type of a JSON value.
type Kind uint8

// The kinds. The zero Kind is that of the zero Value, which is no value at all.
const (
	None Kind = iota
	Null
	Bool
	Number
	String
	Array
	Container // an object; the name Object belongs to the parsed form
)

// Value is one JSON value of a validated text, without white space around it. It keeps a reference to the text,
// which must not be changed while the value is in use. The zero Value stands for "not there".
type Value struct {
	raw []byte
}

// Parse validates a whole text and returns its outermost value. The value refers to src.
func Parse(src []byte, limits Limits) (Value, error) { return parse(src, limits, nil) }

// parse implements [Parse]. If the value is an object and found is set, found is called with the span of each field,
// relative to the returned value.
func parse(src []byte, limits Limits, found func(span)) (Value, error) {
	limits = limits.withDefaults()
	if len(src) > limits.MaxBytes {
		return Value{}, ErrTooLarge
	}
	s := scanner{src: src, max: limits.MaxDepth}
	s.space()
	from := s.pos
	walk := s.value
	if found != nil && s.peek() == '{' {
		walk = func() error {
			return s.object(func(m span) { found(m.relativeTo(uint32(from))) })
		}
	}
	if err := walk(); err != nil {
		return Value{}, err
	}
	to := s.pos
	s.space()
	if s.pos != len(src) {
		return Value{}, s.fail("something follows the value")
	}
	return Value{raw: src[from:to:to]}, nil
}

// Bytes returns the value as it is written. The caller must not change it.
func (v Value) Bytes() []byte { return v.raw }

// Kind returns the type of the value.
func (v Value) Kind() Kind {
	if len(v.raw) == 0 {
		return None
	}
	switch v.raw[0] {
	case '{':
		return Container
	case '[':
		return Array
	case '"':
		return String
	case 't', 'f':
		return Bool
	case 'n':
		return Null
	default:
		return Number
	}
}

// Text returns the unescaped string. It returns false if the value is not a string.
func (v Value) Text() (string, bool) {
	if v.Kind() != String {
		return "", false
	}
	return unquote(v.raw), true
}

// True reports whether the value is the literal true.
func (v Value) True() bool { return string(v.raw) == "true" }

// Elements iterates over the elements of an array. Any other value has none.
func (v Value) Elements() iter.Seq[Value] {
	return func(yield func(Value) bool) {
		if v.Kind() != Array {
			return
		}
		s := rescan(v.raw)
		// Parse has validated the text, so the scan cannot fail.
		_ = s.array(func(from, to int) bool {
			return yield(Value{raw: v.raw[from:to:to]})
		})
	}
}

// Field returns the value of an object's last field with this name. It returns false if the value is not an object, or
// has no such field. Each call scans the object, so use [Object] to read several fields.
func (v Value) Field(name string) (Value, bool) {
	if v.Kind() != Container {
		return Value{}, false
	}
	var last Value
	found := false
	s := rescan(v.raw)
	_ = s.object(func(m span) {
		if m.is(v.raw, name) {
			last, found = Value{raw: v.raw[m.val0:m.val1:m.val1]}, true
		}
	})
	return last, found
}

// Lookup follows a dotted path of field names. It returns false if a field is missing. A path cannot reach a name with
// a dot, or an element of an array.
func (v Value) Lookup(path string) (Value, bool) {
	for name := range strings.SplitSeq(path, ".") {
		next, ok := v.Field(name)
		if !ok {
			return Value{}, false
		}
		v = next
	}
	return v, true
}

// rescan returns a scanner for a value that was validated before. The depth of the value was
// checked then.
func rescan(raw []byte) *scanner {
	return &scanner{src: raw, max: len(raw) + 1}
}

// unquote resolves the escapes of a validated string, quotes included in raw.
func unquote(raw []byte) string {
	in := raw[1 : len(raw)-1]
	if bytes.IndexByte(in, '\\') < 0 {
		return string(in)
	}
	out := make([]byte, 0, len(in))
	for i := 0; i < len(in); {
		if in[i] != '\\' {
			out = append(out, in[i])
			i++
			continue
		}
		switch c := in[i+1]; c {
		case 'b':
			out = append(out, '\b')
		case 'f':
			out = append(out, '\f')
		case 'n':
			out = append(out, '\n')
		case 'r':
			out = append(out, '\r')
		case 't':
			out = append(out, '\t')
		case 'u':
			r, _ := hex4(in[i+2:])
			if isHigh(r) {
				low, _ := hex4(in[i+8:])
				r = utf16.DecodeRune(r, low)
				i += 6
			}
			out = utf8.AppendRune(out, r)
			i += 4
		default: // the quote, the backslash and the slash stand for themselves
			out = append(out, c)
		}
		i += 2
	}
	return string(out)
}
