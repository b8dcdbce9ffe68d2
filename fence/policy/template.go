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

// Bounds of a template.
const (
	maxTemplateBytes = 1024
	maxTemplateParts = 32
	maxPathSegments  = 16
	// maxWordIndex is the last word that a routing key of 255 bytes can have.
	maxWordIndex = 254
)

// side is the section of the policy file that a template is in. It decides which sources the template may use.
type side uint8

const (
	couchSide side = 1 << iota
	rabbitSide
	ackSide
	// deliverySide is a rule with acquire: on_delivery. Such a rule can read the whole message, including its body.
	deliverySide
)

// sourceKind tells the sources of a template apart.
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
	// sourceProperty is a property of a job; see [Delivery.property].
	sourceProperty
)

// source is one place of a write that a template reads.
type source struct {
	// raw is the source as written, for messages.
	raw  string
	kind sourceKind
	// name is that of the header or the property.
	name string
	// path leads to a field of the document or the body.
	path []string
	// index is the word of the routing key, from zero.
	index int
	// idPart is the part of the document's id.
	idPart idPart
	// skipsFallback makes a minor key count as none; see [IsFallbackKey].
	skipsFallback bool
}

// part is literal text or a source, never both.
type part struct {
	literal string
	source  *source
	// hashed replaces the source's text by its SHA-256 in lower-case hexadecimal. Identities are lower-cased, which would
	// merge texts in base64.
	hashed bool
	// anyText lets the source hold any text; see [leaseclient.ComponentOf].
	anyText bool
}

// Template builds one component of an identity from a write. It is immutable
// and safe for concurrent use.
type Template struct{ parts []part }

// Literal returns the text of a template without sources. The second result is false for any other template.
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

// fromBody reports whether the template reads the worker's payload. The caller
// must then compare the write with the stored document.
func (t Template) fromBody() bool {
	return t.uses(func(s source) bool { return s.kind == sourceDoc || s.kind == sourceBody })
}

// parseTemplate compiles a template of one side. A literal brace is written twice.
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
			return Template{}, fmt.Errorf("a '}' closes nothing; write '}}' for the character")
		}
		inside, after, ok := cutSource(rest)
		if !ok {
			return Template{}, fmt.Errorf("a '{' is never closed; write '{{' for the character")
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

// cutSource splits the text after an opening brace at the closing one. A
// backslash escapes the next character, so that a field name may hold braces.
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

// sourceForms lists the sources of each side for messages.
var sourceForms = map[side]string{
	couchSide:  "{doc.<path>}, {doc._id}, {database}, {header.<name>}",
	rabbitSide: "{header.<name>}, {routing_key}, {routing_key[n]}, {exchange}, {body}, {body.<path>}",
	ackSide:    "{queue}, {header.<name>}, {routing_key}, {routing_key[n]}, {exchange} (and {body.<path>} with acquire: on_delivery)",

	deliverySide: "{queue}, {type}, {app_id}, {correlation_id}, {message_id}, {header.<name>}, " +
		"{routing_key}, {routing_key[n]}, {exchange}, {body}, {body.<path>}",
}

// parseSource parses the text between two braces.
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
		return part{}, fmt.Errorf("{%s}: add `acquire: %s`; only such a rule reads the body and the properties of a job", inside, acquireOnDelivery)
	}
	if sides&where == 0 {
		return part{}, fmt.Errorf("{%s}: no such source here%s; there are %s, each also as {any:...} and {sha256:...}",
			inside, indexHint(text), sourceForms[where])
	}
	s.raw = text
	return part{source: &s, hashed: hashed, anyText: anyText}, nil
}

// messageSides are the sides of publishes and of deliveries.
const messageSides = rabbitSide | ackSide | deliverySide

// readSource parses one source, and returns the sides on which it exists. An unknown name exists on none.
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
			return source{}, messageSides, fmt.Errorf("the word must be a number from 0 to %d", maxWordIndex)
		}
		return source{kind: sourceRoutingWord, index: int(n)}, messageSides, nil
	case dotted && head == "header":
		if tail == "" {
			return source{}, couchSide | messageSides, fmt.Errorf("the header has no name")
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

// parsePath splits a path at its dots. A backslash makes the next dot, brace or backslash part of a field's name.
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

// lookup reads one source of a write. The error is one of the problems below.
type lookup func(source) (string, error)

// sourceProblem tells the worker why a source cannot be part of an identity. It never contains the value.
type sourceProblem string

// Error returns the problem.
func (p sourceProblem) Error() string { return string(p) }

// The closed set of problems with a source.
const (
	problemAbsent    sourceProblem = "is absent"
	problemKind      sourceProblem = "is neither a string nor an integer"
	problemRepeated  sourceProblem = "occurs more than once"
	problemNotJSON   sourceProblem = "cannot be read because the body is not a JSON object or array in UTF-8"
	problemNotObject sourceProblem = "is inside something that is not an object"
	problemInString  sourceProblem = "is inside a string; json() leads into one, as in body.message.json().id"
	problemNotUTF8   sourceProblem = "is not valid UTF-8"
	problemTooLong   sourceProblem = "is longer than a component may be; {any:<source>} takes any length"
)

// missing reports whether there is no value at a source, as opposed to a value that cannot be trusted.
func (p sourceProblem) missing() bool {
	return p == problemAbsent || p == problemKind || p == problemNotObject || p == problemNotJSON || p == problemInString
}

// maxRawValue bounds a value that is used unchanged, since a longer one cannot be a component. Only the size of the write
// bounds a hashed value.
const maxRawValue = 4096

// render builds the component. The second result names the source at fault.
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
	// A component cannot begin with a minus sign, but half of all random 64-bit ids do.
	negative := strings.HasPrefix(text, "-") && isInteger([]byte(text))
	if anyText || negative {
		// The whole component is mapped, so that one which is valid as a whole keeps its lock.
		return leaseclient.ComponentOf(text), "", nil
	}
	return text, "", nil
}
