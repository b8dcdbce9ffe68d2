package request

import (
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"
)

// MaxTargetBytes is the maximum length of a request's URL, including the query.
const MaxTargetBytes = 1 << 20

// The maximum numbers of path segments and query parameters in a request URL.
const (
	MaxSegments = 64
	maxParams   = 256
)

// errTarget is returned for a URL that is malformed, and that CouchDB might therefore interpret
// differently from the sidecar.
var errTarget = errors.New("the request URL is malformed")

// Param is one decoded query parameter.
type Param struct{ Key, Value string }

// NewParam returns the query parameter key=value.
func NewParam(key, value string) Param { return Param{key, value} }

// Target is the path and query of a request URL, parsed the way CouchDB parses them. Empty segments
// are ignored, a plus sign means a space, and any character may be percent-encoded. Both ampersands
// and semicolons separate query parameters.
type Target struct {
	Segments []string
	Query    []Param
	// TrailingSlash is set if the path ends with a slash. CouchDB's API ignores the slash, but the
	// redirects in its web interface depend on it.
	TrailingSlash bool
}

// Document returns the [Target] that addresses a document, with optional query parameters.
func Document(database, id string, query ...Param) Target {
	t := Target{Segments: []string{database}, Query: query}
	if name, ok := strings.CutPrefix(id, "_design/"); ok {
		t.Segments = append(t.Segments, "_design", name)
	} else {
		t.Segments = append(t.Segments, id)
	}
	return t
}

// ErrTooManyParts is returned for a URL with too many path segments or query parameters.
var ErrTooManyParts = fmt.Errorf("the URL exceeds the limit of %d path segments or %d query parameters", MaxSegments, maxParams)

// ParseTarget parses the URL from an HTTP request line, in either origin form ("/db/id") or
// absolute form ("http://host/db/id").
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

// Decode decodes percent escapes and turns plus signs into spaces. It returns an error for a
// malformed escape or invalid UTF-8.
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

// Encode percent-encodes a path segment, query key or query value so that every parser decodes it
// the same way. Everything except a-z, A-Z, 0-9 and "-_.~" is escaped.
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

// unreserved reports whether [Encode] leaves c unescaped.
func unreserved(c byte) bool {
	letter := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z'
	return letter || strings.IndexByte("0123456789-_.~", c) >= 0
}

// Path returns the URL path in its canonical percent-encoded form.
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

// RawQuery returns the query string in its canonical percent-encoded form.
func (t Target) RawQuery() string {
	parts := make([]string, len(t.Query))
	for i, p := range t.Query {
		parts[i] = Encode(p.Key) + "=" + Encode(p.Value)
	}
	return strings.Join(parts, "&")
}

// First returns the first value of a query parameter. If rev, w or batch is repeated, CouchDB uses
// the first value.
func (t Target) First(key string) (string, bool) {
	for _, p := range t.Query {
		if p.Key == key {
			return p.Value, true
		}
	}
	return "", false
}

// Last returns the last value of a query parameter. If new_edits is repeated, CouchDB uses the last
// value.
func (t Target) Last(key string) (string, bool) {
	for i := len(t.Query) - 1; i >= 0; i-- {
		if t.Query[i].Key == key {
			return t.Query[i].Value, true
		}
	}
	return "", false
}

// Without returns a copy of t with the given query parameters removed.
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
