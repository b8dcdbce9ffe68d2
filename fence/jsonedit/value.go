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

// The JSON value types. None is the Kind of the zero Value, which represents a missing value.
const (
	None Kind = iota
	Null
	Bool
	Number
	String
	Array
	Container // A JSON object. The name Object is taken by the type [Object].
)

// Value is a single validated JSON value, without surrounding white space. It references the parsed
// input, which must not be modified while the Value is in use. The zero Value represents a missing
// value.
type Value struct {
	raw []byte
}

// Parse validates all of src and returns its top-level value, which references src.
func Parse(src []byte, limits Limits) (Value, error) { return parse(src, limits, nil) }

// parse implements [Parse]. If the top-level value is an object and found is not nil, found is
// called with the span of each field. The offsets are relative to the start of the returned value.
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
		return Value{}, s.fail("unexpected data after the top-level value")
	}
	return Value{raw: src[from:to:to]}, nil
}

// Bytes returns the value's original JSON. The caller must not modify the returned slice.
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

// Elements iterates over the elements of an array. It yields nothing if v is not an array.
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

// Field returns the value of the last field with the given name. It returns false if v is not an
// object or has no such field. Each call scans the whole object, so use [Value.Object] to read
// several fields.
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

// Lookup returns the value at a dot-separated path of field names, or false if a field is missing.
// A path can't address array elements, or fields whose names contain a dot.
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

// rescan returns a scanner for a value that has already been validated. The scanner has no
// effective depth limit, because the first scan checked the depth.
func rescan(raw []byte) *scanner {
	return &scanner{src: raw, max: len(raw) + 1}
}

// unquote decodes a validated JSON string. raw must include the surrounding quotes.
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
		default: // An escaped quote, backslash or slash decodes to itself.
			out = append(out, c)
		}
		i += 2
	}
	return string(out)
}
