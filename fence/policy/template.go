package policy

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/starintel/fencerider/leaseclient"
)

// Size limits for a template.
const (
	maxTemplateBytes = 1024
	maxTemplateParts = 32
	maxPathSegments  = 16
	// maxWordIndex is the largest n in {routing_key[n]}. It follows from the 255-byte limit on
	// routing keys.
	maxWordIndex = 254
)

// side identifies the kind of rule that a template belongs to, which determines the sources that
// the template may use.
type side uint8

const (
	couchSide side = 1 << iota
	rabbitSide
	ackSide
	// deliverySide is a job rule with "acquire: on_delivery". Such a rule can read the whole
	// message, including its body.
	deliverySide
)

// sourceKind identifies the part of a write or job that a source reads.
type sourceKind uint8

const (
	sourceDatabase sourceKind = iota + 1
	sourceDocID
	sourceDoc
	sourceHeader
	sourceExchange
	sourceRoutingKey
	sourceRoutingWord
	sourceBody
	sourceQueue
	// sourceProperty reads an AMQP property of a job, such as message_id; see [Delivery.property].
	sourceProperty
)

// source is a reference to one value in a write or job, such as {body.order_id}.
type source struct {
	// raw is the source as written in the policy file, for use in error messages.
	raw  string
	kind sourceKind
	// name is the name of the header or AMQP property to read.
	name string
	// path is the path of the field to read in the document or message body.
	path []string
	// index is the zero-based position of the routing key word to read.
	index int
	// idPart selects the part of the document ID to read.
	idPart idPart
	// skipsFallback is set if a value that is only a fallback key, such as a float, counts as
	// missing; see [IsFallbackKey].
	skipsFallback bool
}

// part is one piece of a template: either literal text or a source, never both.
type part struct {
	literal string
	source  *source
	// hashed is set for {sha256:...}, which replaces the value with its SHA-256 hash in lowercase
	// hex. Identities are lowercased, so values that differ only in case, such as base64 IDs, would
	// otherwise share a lock.
	hashed bool
	// anyText is set for {any:...}, which accepts any text and converts it to a valid component
	// with [leaseclient.ComponentOf].
	anyText bool
}

// Template builds one identity component from constant text and values in a write or job. It is
// immutable and safe for concurrent use.
type Template struct{ parts []part }

// Literal returns the template's constant text, or false if the template contains a source.
func (t Template) Literal() (string, bool) {
	if t.uses(func(source) bool { return true }) {
		return "", false
	}
	var b strings.Builder
	for _, p := range t.parts {
		b.WriteString(p.literal)
	}
	return b.String(), true
}

// uses reports whether any source of the template satisfies q.
func (t Template) uses(q func(source) bool) bool {
	return slices.ContainsFunc(t.parts, func(p part) bool { return p.source != nil && q(*p.source) })
}

// fromBody reports whether the template reads the document or message body. If it does, the caller
// must check that the stored document resolves to the same identity as the write.
func (t Template) fromBody() bool {
	return t.uses(func(s source) bool { return s.kind == sourceDoc || s.kind == sourceBody })
}

// parseTemplate compiles a template, allowing only the sources that are available in the kind of
// rule given by where. A doubled brace stands for a literal brace.
func parseTemplate(raw string, where side) (Template, error) {
	switch {
	case raw == "":
		return Template{}, fmt.Errorf("template is empty")
	case len(raw) > maxTemplateBytes:
		return Template{}, fmt.Errorf("template is longer than %d bytes", maxTemplateBytes)
	case !utf8.ValidString(raw):
		return Template{}, fmt.Errorf("template is not valid UTF-8")
	}
	var t Template
	var literal strings.Builder
	flush := func() {
		if literal.Len() > 0 {
			t.parts = append(t.parts, part{literal: literal.String()})
			literal.Reset()
		}
	}
	for rest := raw; rest != ""; {
		i := strings.IndexAny(rest, "{}")
		if i < 0 {
			literal.WriteString(rest)
			break
		}
		literal.WriteString(rest[:i])
		brace := rest[i]
		rest = rest[i+1:]
		if rest != "" && rest[0] == brace {
			literal.WriteByte(brace)
			rest = rest[1:]
			continue
		}
		if brace == '}' {
			return Template{}, fmt.Errorf("'}' has no matching '{'; write '}}' for a literal brace")
		}
		inside, after, ok := cutSource(rest)
		if !ok {
			return Template{}, fmt.Errorf("'{' is never closed; write '{{' for a literal brace")
		}
		flush()
		p, err := parseSource(inside, where)
		if err != nil {
			return Template{}, err
		}
		t.parts = append(t.parts, p)
		rest = after
	}
	flush()
	if len(t.parts) > maxTemplateParts {
		return Template{}, fmt.Errorf("template has more than %d parts", maxTemplateParts)
	}
	return t, nil
}

// cutSource splits s, the text after an opening brace, at the closing brace. A backslash escapes
// the next character, so that field names can contain braces.
func cutSource(s string) (inside, after string, ok bool) {
	for i := 0; i < len(s); i++ {
		switch s[i] {
		case '\\':
			i++
		case '}':
			return s[:i], s[i+1:], true
		}
	}
	return "", "", false
}

// sourceForms lists the sources that each kind of rule supports, for use in error messages.
var sourceForms = map[side]string{
	couchSide:  "{doc.<path>}, {doc._id}, {database}, {header.<name>}",
	rabbitSide: "{header.<name>}, {routing_key}, {routing_key[n]}, {exchange}, {body}, {body.<path>}",
	ackSide:    "{queue}, {header.<name>}, {routing_key}, {routing_key[n]}, {exchange} (and {body.<path>} with acquire: on_delivery)",

	deliverySide: "{queue}, {type}, {app_id}, {correlation_id}, {message_id}, {header.<name>}, " +
		"{routing_key}, {routing_key[n]}, {exchange}, {body}, {body.<path>}",
}

// parseSource parses the text between a pair of braces: a source with an optional any: or sha256:
// prefix.
func parseSource(inside string, where side) (part, error) {
	text, hashed := strings.CutPrefix(inside, "sha256:")
	anyText := false
	if !hashed {
		text, anyText = strings.CutPrefix(text, "any:")
	}
	s, sides, err := readSource(text)
	if err != nil {
		return part{}, fmt.Errorf("{%s}: %w", inside, err)
	}
	if where == ackSide && sides&(ackSide|deliverySide) == deliverySide {
		return part{}, fmt.Errorf("{%s}: add `acquire: %s` to the rule, which is required to read a job's body or properties",
			inside, acquireOnDelivery)
	}
	if sides&where == 0 {
		return part{}, fmt.Errorf("{%s}: not a valid source in this kind of rule%s; "+
			"valid sources are %s, optionally written as {any:...} or {sha256:...}",
			inside, indexHint(text), sourceForms[where])
	}
	s.raw = text
	return part{source: &s, hashed: hashed, anyText: anyText}, nil
}

// messageSides is the set of rule kinds that apply to AMQP messages, whether published or
// delivered.
const messageSides = rabbitSide | ackSide | deliverySide

// readSource parses a source, and returns the kinds of rule in which it may be used. For an unknown
// source, that set is empty.
func readSource(text string) (source, side, error) {
	head, tail, dotted := strings.Cut(text, ".")
	switch {
	case text == "database":
		return source{kind: sourceDatabase}, couchSide, nil
	case text == "exchange":
		return source{kind: sourceExchange}, messageSides, nil
	case text == "queue":
		return source{kind: sourceQueue}, ackSide | deliverySide, nil
	case text == "type", isIDProperty(text):
		return source{kind: sourceProperty, name: text}, deliverySide, nil
	case text == "routing_key":
		return source{kind: sourceRoutingKey}, messageSides, nil
	case strings.HasPrefix(text, "routing_key[") && strings.HasSuffix(text, "]"):
		digits := text[len("routing_key[") : len(text)-1]
		n, err := strconv.ParseUint(digits, 10, 16)
		if err != nil || n > maxWordIndex || strconv.FormatUint(n, 10) != digits {
			return source{}, messageSides, fmt.Errorf("the routing key index must be a number from 0 to %d", maxWordIndex)
		}
		return source{kind: sourceRoutingWord, index: int(n)}, messageSides, nil
	case dotted && head == "header":
		if tail == "" {
			return source{}, couchSide | messageSides, fmt.Errorf("the header name is missing")
		}
		return source{kind: sourceHeader, name: tail}, couchSide | messageSides, nil
	case text == "doc._id":
		return source{kind: sourceDocID}, couchSide, nil
	case dotted && head == "doc":
		path, err := parsePath(tail)
		if p, ok := parseIDPart(path); ok {
			return source{kind: sourceDocID, idPart: p}, couchSide, nil
		}
		return source{kind: sourceDoc, path: path}, couchSide, err
	case text == "body":
		return source{kind: sourceBody}, rabbitSide | deliverySide, nil
	case dotted && head == "body":
		path, err := parsePath(tail)
		return source{kind: sourceBody, path: path}, rabbitSide | deliverySide, err
	}
	return source{}, 0, nil
}

// parsePath splits a field path at its dots. A backslash escapes a dot, brace or backslash that is
// part of a field name.
func parsePath(s string) ([]string, error) {
	var path []string
	var segment strings.Builder
	end := func() error {
		if segment.Len() == 0 {
			return fmt.Errorf("the path has an empty segment")
		}
		path = append(path, segment.String())
		segment.Reset()
		return nil
	}
	for i := 0; i < len(s); i++ {
		switch c := s[i]; c {
		case '\\':
			i++
			if i == len(s) || !strings.ContainsRune(`.{}\`, rune(s[i])) {
				return nil, fmt.Errorf(`a backslash must be followed by '.', '{', '}' or '\'`)
			}
			segment.WriteByte(s[i])
		case '.':
			if err := end(); err != nil {
				return nil, err
			}
		default:
			segment.WriteByte(c)
		}
	}
	if err := end(); err != nil {
		return nil, err
	}
	if len(path) > maxPathSegments {
		return nil, fmt.Errorf("the path has more than %d segments", maxPathSegments)
	}
	return path, nil
}

// lookup returns the value of a source in a particular write or job. Any error is a
// [sourceProblem].
type lookup func(source) (string, error)

// sourceProblem tells the worker why a source can't be used in an identity. It never contains the
// source's value.
type sourceProblem string

// Error returns the description of the problem.
func (p sourceProblem) Error() string { return string(p) }

// All of the problems that can occur when a source is read.
const (
	problemAbsent    sourceProblem = "is absent"
	problemKind      sourceProblem = "is neither a string nor an integer"
	problemRepeated  sourceProblem = "occurs more than once"
	problemNotJSON   sourceProblem = "cannot be read because the body is not a JSON object or array in UTF-8"
	problemNotObject sourceProblem = "can't be read because a value on its path is not an object"
	problemInString  sourceProblem = "is inside a string; use json() to parse the string, as in body.message.json().id"
	problemNotUTF8   sourceProblem = "is not valid UTF-8"
	problemTooLong   sourceProblem = "is too long for an identity component; use {any:<source>} to allow any length"
)

// missing reports whether the problem means that the source has no usable value, so that the next
// alternative may be tried. Other problems mean that a value is present but can't be trusted.
func (p sourceProblem) missing() bool {
	return p == problemAbsent || p == problemKind || p == problemNotObject || p == problemNotJSON || p == problemInString
}

// maxRawValue is the maximum length of a source value that is used verbatim, since a longer value
// could never be a valid component. Hashed values are limited only by the size of the write.
const maxRawValue = 4096

// render builds the component by reading each source with get. On error, the second result is the
// source that failed.
func (t Template) render(get lookup) (string, string, error) {
	var b strings.Builder
	anyText := false
	for _, p := range t.parts {
		if p.source == nil {
			b.WriteString(p.literal)
			continue
		}
		v, err := get(*p.source)
		switch {
		case err != nil:
			return "", p.source.raw, err
		case !utf8.ValidString(v):
			return "", p.source.raw, problemNotUTF8
		case p.hashed:
			sum := sha256.Sum256([]byte(v))
			b.WriteString(hex.EncodeToString(sum[:]))
		case p.anyText:
			anyText = true
			b.WriteString(v)
		case len(v) > maxRawValue:
			return "", p.source.raw, problemTooLong
		default:
			b.WriteString(v)
		}
	}
	text := b.String()
	// A component can't begin with a minus sign, but half of all random 64-bit IDs are negative, so
	// convert negative integers as if the source had any:.
	negative := strings.HasPrefix(text, "-") && isInteger([]byte(text))
	if anyText || negative {
		// Convert the whole component instead of each source, so that a component that is already
		// valid stays unchanged and maps to the same lock.
		return leaseclient.ComponentOf(text), "", nil
	}
	return text, "", nil
}
