package request

import (
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"
)

// MaxTargetBytes bounds a request's target.
const MaxTargetBytes = 1 << 20

// Bounds of the parts of a target.
const (
	MaxSegments = 64
	maxParams   = 256
)

// errTarget says that CouchDB would read the target in another way than the sidecar.
var errTarget = errors.New("request target is malformed")

// Param is one decoded key and value of a query.
type Param struct{ Key, Value string }

// NewParam returns a parameter of a query.
func NewParam(key, value string) Param { return Param{key, value} }

// Target is a request's target as CouchDB reads it. Empty segments are ignored, a plus sign is a
// space, and every character may be percent-encoded. Ampersands and semicolons separate the
// parameters of a query.
type Target struct {
	Segments []string
	Query    []Param
	// TrailingSlash is set if the target ends with a slash. CouchDB ignores that slash, but redirects of its web interface depend
	// on it.
	TrailingSlash bool
}

// Document returns the target of a document.
func Document(database, id string, query ...Param) Target {
	t := Target{Segments: []string{database}, Query: query}
	if name, ok := strings.CutPrefix(id, "_design/"); ok {
		t.Segments = append(t.Segments, "_design", name)
	} else {
		t.Segments = append(t.Segments, id)
	}
	return t
}

// ErrTooManyParts says that a target has too many segments or parameters.
var ErrTooManyParts = fmt.Errorf("the URL has more than the limit of %d segments or %d parameters", MaxSegments, maxParams)

// ParseTarget reads a raw request target, in origin form or absolute form.
func ParseTarget(raw string) (Target, error) {
	if len(raw) > MaxTargetBytes {
		return Target{}, errTarget
	}
	if !strings.HasPrefix(raw, "/") {
		_, rest, ok := strings.Cut(raw, "://")
		if !ok {
			return Target{}, errTarget
		}
		i := strings.IndexByte(rest, '/')
		if i < 0 {
			rest, i = "/", 0
		}
		raw = rest[i:]
	}
	raw, _, _ = strings.Cut(raw, "#")
	path, query, _ := strings.Cut(raw, "?")
	t := Target{TrailingSlash: len(path) > 1 && strings.HasSuffix(path, "/")}
	for s := range strings.SplitSeq(path, "/") {
		if s == "" {
			continue
		}
		d, err := Decode(s)
		if err != nil {
			return Target{}, err
		}
		if len(t.Segments) == MaxSegments {
			return Target{}, ErrTooManyParts
		}
		t.Segments = append(t.Segments, d)
	}
	for _, p := range strings.FieldsFunc(query, func(r rune) bool { return r == '&' || r == ';' }) {
		k, v, _ := strings.Cut(p, "=")
		key, err := Decode(k)
		if err != nil {
			return Target{}, err
		}
		value, err := Decode(v)
		if err != nil {
			return Target{}, err
		}
		if len(t.Query) == maxParams {
			return Target{}, ErrTooManyParts
		}
		t.Query = append(t.Query, Param{key, value})
	}
	return t, nil
}

// Decode resolves percent-encoding and plus signs.
func Decode(s string) (string, error) {
	if !strings.ContainsAny(s, "%+") {
		if !utf8.ValidString(s) {
			return "", errTarget
		}
		return s, nil
	}
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		switch s[i] {
		case '+':
			b.WriteByte(' ')
		case '%':
			if i+2 >= len(s) {
				return "", errTarget
			}
			hi, lo := unhex(s[i+1]), unhex(s[i+2])
			if hi < 0 || lo < 0 {
				return "", errTarget
			}
			b.WriteByte(byte(hi<<4 | lo))
			i += 2
		default:
			b.WriteByte(s[i])
		}
	}
	if !utf8.ValidString(b.String()) {
		return "", errTarget
	}
	return b.String(), nil
}

// unhex returns the value of a hexadecimal digit, or -1.
func unhex(c byte) int {
	switch {
	case '0' <= c && c <= '9':
		return int(c - '0')
	case 'a' <= c && c <= 'f':
		return int(c-'a') + 10
	case 'A' <= c && c <= 'F':
		return int(c-'A') + 10
	}
	return -1
}

// Encode percent-encodes a segment or a part of a query so that every parser decodes it alike. Only letters, digits and
// "-_.~" stay unescaped.
func Encode(s string) string {
	const hex = "0123456789ABCDEF"
	escaped := 0
	for i := range len(s) {
		if !unreserved(s[i]) {
			escaped++
		}
	}
	if escaped == 0 {
		return s
	}
	b := make([]byte, 0, len(s)+2*escaped)
	for i := range len(s) {
		if c := s[i]; unreserved(c) {
			b = append(b, c)
		} else {
			b = append(b, '%', hex[c>>4], hex[c&15])
		}
	}
	return string(b)
}

// unreserved reports whether [Encode] leaves a character as it is.
func unreserved(c byte) bool {
	letter := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z'
	return letter || strings.IndexByte("0123456789-_.~", c) >= 0
}

// Path returns the canonical path.
func (t Target) Path() string {
	var b strings.Builder
	for _, s := range t.Segments {
		b.WriteByte('/')
		b.WriteString(Encode(s))
	}
	if b.Len() == 0 || t.TrailingSlash {
		b.WriteByte('/')
	}
	return b.String()
}

// RawQuery returns the canonical query.
func (t Target) RawQuery() string {
	parts := make([]string, len(t.Query))
	for i, p := range t.Query {
		parts[i] = Encode(p.Key) + "=" + Encode(p.Value)
	}
	return strings.Join(parts, "&")
}

// First returns the first value of a key. CouchDB uses the first value of rev, w and batch.
func (t Target) First(key string) (string, bool) {
	for _, p := range t.Query {
		if p.Key == key {
			return p.Value, true
		}
	}
	return "", false
}

// Last returns the last value of a key. CouchDB uses the last value of new_edits.
func (t Target) Last(key string) (string, bool) {
	for i := len(t.Query) - 1; i >= 0; i-- {
		if t.Query[i].Key == key {
			return t.Query[i].Value, true
		}
	}
	return "", false
}

// Without returns the target without the given keys in its query.
func (t Target) Without(keys ...string) Target {
	out := Target{Segments: t.Segments, TrailingSlash: t.TrailingSlash}
next:
	for _, p := range t.Query {
		for _, k := range keys {
			if p.Key == k {
				continue next
			}
		}
		out.Query = append(out.Query, p)
	}
	return out
}
