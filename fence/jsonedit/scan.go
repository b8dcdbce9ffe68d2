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

// Limits bounds the texts that [Parse] accepts. A zero field means the default, never "no limit".
type Limits struct {
	// MaxBytes is the length of the whole text in bytes.
	MaxBytes int
	// MaxDepth bounds the nesting of arrays and objects. The outermost value has depth one.
	MaxDepth int
}

const (
	// DefaultMaxBytes is a little above the eight million bytes that CouchDB accepts for one document.
	DefaultMaxBytes = 8 << 20
	// DefaultMaxDepth is well above the 2000 levels that CouchDB is known to accept.
	DefaultMaxDepth = 4096
	// maxNumber bounds the length of one number. JSON allows any length, but CouchDB needs quadratic time to parse a
	// number.
	maxNumber = 4096
	// LongNumber is the [SyntaxError].Rule of a number that is longer than maxNumber.
	LongNumber = "a number is longer than the limit of 4096 characters"
)

// withDefaults fills in the fields that were left zero.
func (l Limits) withDefaults() Limits {
	if l.MaxBytes <= 0 || l.MaxBytes > math.MaxUint32 {
		l.MaxBytes = DefaultMaxBytes
	}
	if l.MaxDepth <= 0 {
		l.MaxDepth = DefaultMaxDepth
	}
	return l
}

// Errors for which callers send a different response than for a [SyntaxError].
var (
	// ErrTooLarge says that the text is longer than Limits.MaxBytes.
	ErrTooLarge = errors.New("json text is too large")
	// ErrTooDeep says that the nesting is deeper than Limits.MaxDepth.
	ErrTooDeep = errors.New("json text is nested too deeply")
	// ErrNotObject says that the text is valid JSON but its outermost value is not an object.
	ErrNotObject = errors.New("json text is not an object")
)

// SyntaxError reports the first position at which CouchDB would refuse a text.
type SyntaxError struct {
	// Offset is the byte at which the text is wrong, counted from zero.
	Offset int
	// Rule names the rule that was broken. It never quotes the text.
	Rule string
}

// Error implements error.
func (e *SyntaxError) Error() string {
	return fmt.Sprintf("invalid json at byte %d: %s", e.Offset, e.Rule)
}

// scanner validates a text in one pass. Its only state is its position and depth, so a new scanner can scan a nested
// value again from a slice of the text.
type scanner struct {
	src   []byte
	pos   int
	depth int
	max   int
}

// fail returns the error for the current position.
func (s *scanner) fail(rule string) error {
	return &SyntaxError{Offset: s.pos, Rule: rule}
}

// space skips the four characters that JSON calls white space.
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

// peek returns the current byte, or zero at the end. A zero byte is illegal outside a string, so callers treat both
// alike.
func (s *scanner) peek() byte {
	if s.pos < len(s.src) {
		return s.src[s.pos]
	}
	return 0
}

// value scans one value of any kind. The caller has skipped the white space before it.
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
		return s.fail("the text ends where a value is due")
	default:
		return s.fail("no value starts with this byte")
	}
}

// enter and leave count nesting, so that a small text cannot use up the stack.
func (s *scanner) enter() error {
	s.depth++
	if s.depth > s.max {
		return fmt.Errorf("at byte %d: %w", s.pos, ErrTooDeep)
	}
	return nil
}

func (s *scanner) leave() { s.depth-- }

// object scans an object. found, if set, is called with the span of each field.
func (s *scanner) object(found func(span)) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.leave()
	s.pos++ // the brace
	s.space()
	if s.peek() == '}' {
		s.pos++
		return nil
	}
	for {
		if s.peek() != '"' {
			return s.fail("a field's name must be a string")
		}
		var m span
		m.key0 = uint32(s.pos)
		if err := s.string(); err != nil {
			return err
		}
		m.key1 = uint32(s.pos)
		s.space()
		if s.peek() != ':' {
			return s.fail("a colon is due after a field's name")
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
			return s.fail("a comma or a closing brace is due")
		}
	}
}

// array scans an array. found, if set, is called with the offsets of each element. If found returns false, the scan
// stops, and the scanner must not be used again.
func (s *scanner) array(found func(from, to int) bool) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.leave()
	s.pos++ // the bracket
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
			return s.fail("a comma or a closing bracket is due")
		}
	}
}

// literal scans true, false or null.
func (s *scanner) literal(word string) error {
	if len(s.src)-s.pos < len(word) || string(s.src[s.pos:s.pos+len(word)]) != word {
		return s.fail("not one of true, false and null")
	}
	s.pos += len(word)
	return nil
}

// number scans a number. Like CouchDB, it refuses a fraction or an exponent that overflows a double. Integers have no
// such limit.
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
		return s.fail("a digit is due")
	}
	fraction, exponent := false, false
	if s.peek() == '.' {
		fraction = true
		s.pos++
		if !s.digits() {
			return s.fail("a digit is due after the decimal point")
		}
	}
	if c := s.peek(); c == 'e' || c == 'E' {
		exponent = true
		s.pos++
		if c := s.peek(); c == '+' || c == '-' {
			s.pos++
		}
		if !s.digits() {
			return s.fail("a digit is due in the exponent")
		}
	}
	size := s.pos - from
	if size > maxNumber {
		return s.fail(LongNumber)
	}
	if exponent || fraction && size > 300 {
		f, err := strconv.ParseFloat(string(s.src[from:s.pos]), 64)
		if err != nil || math.IsInf(f, 0) {
			return s.fail("a number is out of range")
		}
	}
	return nil
}

// digits skips digits, and reports whether there were any.
func (s *scanner) digits() bool {
	from := s.pos
	for s.pos < len(s.src) && s.src[s.pos] >= '0' && s.src[s.pos] <= '9' {
		s.pos++
	}
	return s.pos > from
}

// string scans a string with its quotes. Like CouchDB, it refuses raw control characters, invalid UTF-8, unknown
// escapes and unpaired surrogates.
func (s *scanner) string() error {
	s.pos++ // the opening quote
	for {
		s.plain()
		if s.pos >= len(s.src) {
			return s.fail("a string has no end")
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
			return s.fail("a control character must be escaped")
		}
		for s.pos < len(s.src) && s.src[s.pos] >= utf8.RuneSelf {
			r, size := utf8.DecodeRune(s.src[s.pos:])
			if r == utf8.RuneError && size <= 1 {
				return s.fail("a string is not UTF-8")
			}
			s.pos += size
		}
	}
}

// Constants of [scanner.plain]: a word of eight bytes with the same value.
const (
	everyByte = 0x0101010101010101
	highBits  = 0x80 * everyByte
)

// plain skips unescaped, printable ASCII characters. Strings are most of a document, so plain checks eight bytes at a
// time.
func (s *scanner) plain() {
	rest := s.src[s.pos:]
	for ; len(rest) >= 8; rest = rest[8:] {
		w := binary.LittleEndian.Uint64(rest)
		// Each term has the high bit of a byte that is a control character, a quote or a backslash. The subtraction can also
		// mark bytes after such a byte, but never one before it.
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

// escape scans one escape sequence, or the two of a surrogate pair.
func (s *scanner) escape() error {
	if s.pos+1 >= len(s.src) {
		return s.fail("a string ends inside an escape")
	}
	switch s.src[s.pos+1] {
	case '"', '\\', '/', 'b', 'f', 'n', 'r', 't':
		s.pos += 2
		return nil
	case 'u':
	default:
		return s.fail("an unknown escape")
	}
	first, ok := hex4(s.src[s.pos+2:])
	if !ok {
		return s.fail("four hexadecimal digits are due")
	}
	switch {
	case isHigh(first):
		rest := s.src[s.pos+6:]
		if len(rest) < 6 || rest[0] != '\\' || rest[1] != 'u' {
			return s.fail("a surrogate has no partner")
		}
		second, ok := hex4(rest[2:])
		if !ok || !isLow(second) {
			return s.fail("a surrogate has no partner")
		}
		s.pos += 12
	case isLow(first):
		return s.fail("a surrogate has no partner")
	default:
		s.pos += 6
	}
	return nil
}

// hex4 reads the four digits of a \u escape.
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

// isHigh and isLow tell the two halves of a surrogate pair apart.
func isHigh(r rune) bool { return r >= 0xD800 && r < 0xDC00 }
func isLow(r rune) bool  { return r >= 0xDC00 && r < 0xE000 }
