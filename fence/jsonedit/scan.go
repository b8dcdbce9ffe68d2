package jsonedit

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"strconv"
	"unicode/utf8"
)

// Limits restricts the size and nesting of the JSON that [Parse] accepts. A zero field selects the
// default limit; it never means "no limit".
type Limits struct {
	// MaxBytes is the maximum length of the input in bytes.
	MaxBytes int
	// MaxDepth is the maximum nesting depth of arrays and objects. The top-level value has depth 1.
	MaxDepth int
}

const (
	// DefaultMaxBytes is slightly above CouchDB's limit of 8,000,000 bytes per document.
	DefaultMaxBytes = 8 << 20
	// DefaultMaxDepth is well above the 2000 levels that CouchDB is known to accept.
	DefaultMaxDepth = 4096
	// maxNumber is the maximum length of a number, in characters. JSON allows any length, but
	// CouchDB takes quadratic time to parse a number.
	maxNumber = 4096
	// LongNumber is the value of [SyntaxError.Rule] when a number is longer than maxNumber.
	LongNumber = "a number is longer than the limit of 4096 characters"
)

// withDefaults returns l with unset or out-of-range limits replaced by their defaults.
func (l Limits) withDefaults() Limits {
	if l.MaxBytes <= 0 || l.MaxBytes > math.MaxUint32 {
		l.MaxBytes = DefaultMaxBytes
	}
	if l.MaxDepth <= 0 {
		l.MaxDepth = DefaultMaxDepth
	}
	return l
}

// These errors are distinct from [SyntaxError] so that callers can respond to them differently.
var (
	// ErrTooLarge means that the input is longer than [Limits.MaxBytes].
	ErrTooLarge = errors.New("JSON input is too large")
	// ErrTooDeep means that the input is nested deeper than [Limits.MaxDepth].
	ErrTooDeep = errors.New("JSON input is nested too deeply")
	// ErrNotObject means that the input is valid JSON, but its top-level value is not an object.
	ErrNotObject = errors.New("top-level JSON value is not an object")
)

// SyntaxError describes the first place where the input is not JSON that CouchDB would accept.
type SyntaxError struct {
	// Offset is the zero-based byte offset of the error.
	Offset int
	// Rule describes the syntax rule that the input violates. It never quotes the input.
	Rule string
}

// Error implements error.
func (e *SyntaxError) Error() string {
	return fmt.Sprintf("invalid JSON at byte %d: %s", e.Offset, e.Rule)
}

// scanner validates JSON in a single pass. Its only state is its position and nesting depth, so a
// nested value can be scanned again by creating a new scanner on that value's bytes.
type scanner struct {
	src   []byte
	pos   int
	depth int
	max   int
}

// fail returns a [SyntaxError] at the current position.
func (s *scanner) fail(rule string) error {
	return &SyntaxError{Offset: s.pos, Rule: rule}
}

// space skips JSON white space: spaces, tabs, line feeds and carriage returns.
func (s *scanner) space() {
	for s.pos < len(s.src) {
		switch s.src[s.pos] {
		case ' ', '\t', '\n', '\r':
			s.pos++
		default:
			return
		}
	}
}

// peek returns the current byte without consuming it, or 0 at the end of the input. A real NUL byte
// is invalid outside a string, so callers don't need to tell the two cases apart.
func (s *scanner) peek() byte {
	if s.pos < len(s.src) {
		return s.src[s.pos]
	}
	return 0
}

// value scans one JSON value of any type. The caller must have skipped leading white space.
func (s *scanner) value() error {
	switch c := s.peek(); {
	case c == '{':
		return s.object(nil)
	case c == '[':
		return s.array(nil)
	case c == '"':
		return s.string()
	case c == '-' || c >= '0' && c <= '9':
		return s.number()
	case c == 't':
		return s.literal("true")
	case c == 'f':
		return s.literal("false")
	case c == 'n':
		return s.literal("null")
	case s.pos >= len(s.src):
		return s.fail("unexpected end of input; expected a value")
	default:
		return s.fail("unexpected character; expected a value")
	}
}

// enter increments the nesting depth, and fails if the depth exceeds the limit. The limit prevents
// a small, deeply nested input from exhausting the stack.
func (s *scanner) enter() error {
	s.depth++
	if s.depth > s.max {
		return fmt.Errorf("at byte %d: %w", s.pos, ErrTooDeep)
	}
	return nil
}

func (s *scanner) leave() { s.depth-- }

// object scans a JSON object. If found is not nil, it is called with the span of each field.
func (s *scanner) object(found func(span)) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.leave()
	s.pos++ // Skip the opening brace.
	s.space()
	if s.peek() == '}' {
		s.pos++
		return nil
	}
	for {
		if s.peek() != '"' {
			return s.fail("expected a field name in double quotes")
		}
		var m span
		m.key0 = uint32(s.pos)
		if err := s.string(); err != nil {
			return err
		}
		m.key1 = uint32(s.pos)
		s.space()
		if s.peek() != ':' {
			return s.fail("expected a colon after the field name")
		}
		s.pos++
		s.space()
		m.val0 = uint32(s.pos)
		if err := s.value(); err != nil {
			return err
		}
		m.val1 = uint32(s.pos)
		if found != nil {
			found(m)
		}
		s.space()
		switch s.peek() {
		case ',':
			s.pos++
			s.space()
		case '}':
			s.pos++
			return nil
		default:
			return s.fail("expected a comma or a closing brace")
		}
	}
}

// array scans a JSON array. If found is not nil, it is called with the start and end offsets of
// each element. If found returns false, scanning stops and the scanner must not be used again.
func (s *scanner) array(found func(from, to int) bool) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.leave()
	s.pos++ // Skip the opening bracket.
	s.space()
	if s.peek() == ']' {
		s.pos++
		return nil
	}
	for {
		from := s.pos
		if err := s.value(); err != nil {
			return err
		}
		if found != nil && !found(from, s.pos) {
			return nil
		}
		s.space()
		switch s.peek() {
		case ',':
			s.pos++
			s.space()
		case ']':
			s.pos++
			return nil
		default:
			return s.fail("expected a comma or a closing bracket")
		}
	}
}

// literal scans true, false or null.
func (s *scanner) literal(word string) error {
	if len(s.src)-s.pos < len(word) || string(s.src[s.pos:s.pos+len(word)]) != word {
		return s.fail("invalid literal; expected true, false or null")
	}
	s.pos += len(word)
	return nil
}

// number scans a JSON number. Like CouchDB, it refuses a number with a fraction or an exponent if
// the number overflows a float64. Integers aren't subject to that limit.
func (s *scanner) number() error {
	from := s.pos
	if s.peek() == '-' {
		s.pos++
	}
	switch c := s.peek(); {
	case c == '0':
		s.pos++
	case c >= '1' && c <= '9':
		s.digits()
	default:
		return s.fail("expected a digit")
	}
	fraction, exponent := false, false
	if s.peek() == '.' {
		fraction = true
		s.pos++
		if !s.digits() {
			return s.fail("expected a digit after the decimal point")
		}
	}
	if c := s.peek(); c == 'e' || c == 'E' {
		exponent = true
		s.pos++
		if c := s.peek(); c == '+' || c == '-' {
			s.pos++
		}
		if !s.digits() {
			return s.fail("expected a digit in the exponent")
		}
	}
	size := s.pos - from
	if size > maxNumber {
		return s.fail(LongNumber)
	}
	if exponent || fraction && size > 300 {
		f, err := strconv.ParseFloat(string(s.src[from:s.pos]), 64)
		if err != nil || math.IsInf(f, 0) {
			return s.fail("number is out of range for a 64-bit float")
		}
	}
	return nil
}

// digits skips a run of digits, and reports whether there was at least one.
func (s *scanner) digits() bool {
	from := s.pos
	for s.pos < len(s.src) && s.src[s.pos] >= '0' && s.src[s.pos] <= '9' {
		s.pos++
	}
	return s.pos > from
}

// string scans a JSON string, including its quotes. Like CouchDB, it refuses unescaped control
// characters, invalid UTF-8, unknown escapes and unpaired surrogates.
func (s *scanner) string() error {
	s.pos++ // Skip the opening quote.
	for {
		s.plain()
		if s.pos >= len(s.src) {
			return s.fail("unterminated string")
		}
		switch c := s.src[s.pos]; {
		case c == '"':
			s.pos++
			return nil
		case c == '\\':
			if err := s.escape(); err != nil {
				return err
			}
		case c < 0x20:
			return s.fail("unescaped control character in string")
		}
		for s.pos < len(s.src) && s.src[s.pos] >= utf8.RuneSelf {
			r, size := utf8.DecodeRune(s.src[s.pos:])
			if r == utf8.RuneError && size <= 1 {
				return s.fail("invalid UTF-8 in string")
			}
			s.pos += size
		}
	}
}

// Bit masks that let [scanner.plain] test eight bytes at once. Each mask repeats one byte value
// across a 64-bit word.
const (
	everyByte = 0x0101010101010101
	highBits  = 0x80 * everyByte
)

// plain skips printable ASCII characters that need no escaping. It checks eight bytes at a time,
// because strings make up most of a typical document.
func (s *scanner) plain() {
	rest := s.src[s.pos:]
	for ; len(rest) >= 8; rest = rest[8:] {
		w := binary.LittleEndian.Uint64(rest)
		// Set the high bit of each byte that is a control character, a quote, a backslash or
		// non-ASCII. A borrow in the subtraction can also flag later bytes, but never an earlier
		// byte, so the first flag is always accurate.
		quote, backslash := w^'"'*everyByte, w^'\\'*everyByte
		marks := ((w-0x20*everyByte)&^w | (quote-everyByte)&^quote | (backslash-everyByte)&^backslash | w) & highBits
		if marks != 0 {
			s.pos = len(s.src) - len(rest) + bits.TrailingZeros64(marks)/8
			return
		}
	}
	for len(rest) > 0 && rest[0] >= 0x20 && rest[0] != '"' && rest[0] != '\\' && rest[0] < utf8.RuneSelf {
		rest = rest[1:]
	}
	s.pos = len(s.src) - len(rest)
}

// escape scans one escape sequence, or both escape sequences of a UTF-16 surrogate pair.
func (s *scanner) escape() error {
	if s.pos+1 >= len(s.src) {
		return s.fail("unexpected end of input in an escape sequence")
	}
	switch s.src[s.pos+1] {
	case '"', '\\', '/', 'b', 'f', 'n', 'r', 't':
		s.pos += 2
		return nil
	case 'u':
	default:
		return s.fail("invalid escape sequence in string")
	}
	first, ok := hex4(s.src[s.pos+2:])
	if !ok {
		return s.fail("expected four hexadecimal digits in a Unicode escape")
	}
	switch {
	case isHigh(first):
		rest := s.src[s.pos+6:]
		if len(rest) < 6 || rest[0] != '\\' || rest[1] != 'u' {
			return s.fail("unpaired UTF-16 surrogate in string")
		}
		second, ok := hex4(rest[2:])
		if !ok || !isLow(second) {
			return s.fail("unpaired UTF-16 surrogate in string")
		}
		s.pos += 12
	case isLow(first):
		return s.fail("unpaired UTF-16 surrogate in string")
	default:
		s.pos += 6
	}
	return nil
}

// hex4 parses the four hexadecimal digits of a \u escape.
func hex4(b []byte) (rune, bool) {
	if len(b) < 4 {
		return 0, false
	}
	var r rune
	for _, c := range b[:4] {
		switch {
		case c >= '0' && c <= '9':
			c -= '0'
		case c >= 'a' && c <= 'f':
			c -= 'a' - 10
		case c >= 'A' && c <= 'F':
			c -= 'A' - 10
		default:
			return 0, false
		}
		r = r<<4 | rune(c)
	}
	return r, true
}

// isHigh and isLow report whether r is the high or the low half of a UTF-16 surrogate pair.
func isHigh(r rune) bool { return r >= 0xD800 && r < 0xDC00 }
func isLow(r rune) bool  { return r >= 0xDC00 && r < 0xE000 }
