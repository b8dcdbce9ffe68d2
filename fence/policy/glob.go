package policy

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// maxPatternBytes bounds every pattern of a policy file. Document ids and
// routing keys are shorter than this in practice, so a longer pattern is a
// mistake; the bound also keeps matching cheap.
const maxPatternBytes = 512

// globKind is the type of a pattern's element.
type globKind uint8

const (
	globRune globKind = iota // one given character
	globOne                  // "?": any one character
	globRun                  // "*": any run of characters, also none
)

// globToken is one element of a compiled pattern.
type globToken struct {
	kind globKind
	r    rune
}

// Glob matches whole names. "*" matches any run of characters, including slashes, and "?" exactly one. A backslash escapes the
// next character. A Glob is immutable and safe for concurrent use.
type Glob struct {
	raw    string
	tokens []globToken
}

// ParseGlob compiles a pattern. An empty pattern matches the empty name only,
// which is how the default exchange is written.
func ParseGlob(pattern string) (Glob, error) {
	if len(pattern) > maxPatternBytes {
		return Glob{}, fmt.Errorf("pattern is longer than %d bytes", maxPatternBytes)
	}
	if !utf8.ValidString(pattern) {
		return Glob{}, fmt.Errorf("pattern is not valid UTF-8")
	}
	g := Glob{raw: pattern}
	escaped := false
	for _, r := range pattern {
		switch {
		case escaped:
			if !strings.ContainsRune(`*?\`, r) {
				return Glob{}, fmt.Errorf(`a backslash must be followed by '*', '?' or '\'`)
			}
			escaped = false
			g.tokens = append(g.tokens, globToken{kind: globRune, r: r})
		case r == '\\':
			escaped = true
		case r == '*':
			// Two stars in a row match the same as one, which is cheaper.
			if n := len(g.tokens); n == 0 || g.tokens[n-1].kind != globRun {
				g.tokens = append(g.tokens, globToken{kind: globRun})
			}
		case r == '?':
			g.tokens = append(g.tokens, globToken{kind: globOne})
		default:
			g.tokens = append(g.tokens, globToken{kind: globRune, r: r})
		}
	}
	if escaped {
		return Glob{}, fmt.Errorf("pattern ends with a backslash")
	}
	return g, nil
}

// literal returns the one name that a pattern without wildcards matches.
func (g Glob) literal() (string, bool) {
	var b strings.Builder
	for _, t := range g.tokens {
		if t.kind != globRune {
			return "", false
		}
		b.WriteRune(t.r)
	}
	return b.String(), true
}

// String returns the pattern as it was written.
func (g Glob) String() string { return g.raw }

// Match reports whether the whole name fits the pattern. The cost is at most the product of both lengths. Only the last star
// is revisited, because it can match any text that an earlier star has left.
func (g Glob) Match(name string) bool {
	t := 0
	i := 0
	starToken, starName := -1, 0
	for i < len(name) {
		r, w := utf8.DecodeRuneInString(name[i:])
		if t < len(g.tokens) {
			switch tok := g.tokens[t]; {
			case tok.kind == globRun:
				starToken, starName = t, i
				t++
				continue
			case tok.kind == globOne, tok.r == r:
				t++
				i += w
				continue
			}
		}
		if starToken < 0 {
			return false
		}
		_, w = utf8.DecodeRuneInString(name[starName:])
		starName += w
		t, i = starToken+1, starName
	}
	for t < len(g.tokens) && g.tokens[t].kind == globRun {
		t++
	}
	return t == len(g.tokens)
}

// matchesAll reports whether the pattern matches every name.
func (g Glob) matchesAll() bool {
	return len(g.tokens) == 1 && g.tokens[0].kind == globRun
}

// reserved reports whether the pattern begins with a literal underscore. Only such a pattern matches design and local
// documents.
func (g Glob) reserved() bool {
	return len(g.tokens) > 0 && g.tokens[0] == globToken{kind: globRune, r: '_'}
}

// covers reports whether this pattern surely matches every name that the other one does. It detects only equal patterns and
// "*". The parser uses it to find unreachable rules, and missing one is harmless.
func (g Glob) covers(other Glob) bool {
	return g.matchesAll() || g.raw == other.raw
}

// overlaps reports whether some name matches both patterns.
func (g Glob) overlaps(other Glob) bool {
	if !strings.ContainsAny(g.raw, `*?\`) {
		return other.Match(g.raw)
	}
	a, b := g.tokens, other.tokens
	tried := map[[2]int]bool{}
	var from func(i, j int) bool
	from = func(i, j int) bool {
		if i > len(a) || j > len(b) || tried[[2]int{i, j}] {
			return false
		}
		tried[[2]int{i, j}] = true
		switch {
		case i < len(a) && a[i].kind == globRun, j < len(b) && b[j].kind == globRun:
			// The star ends here, or it matches the other pattern's next element.
			return from(i+1, j) || from(i, j+1)
		case i == len(a) || j == len(b):
			return i == len(a) && j == len(b)
		}
		return (a[i].kind == globOne || b[j].kind == globOne || a[i].r == b[j].r) && from(i+1, j+1)
	}
	return from(0, 0)
}
