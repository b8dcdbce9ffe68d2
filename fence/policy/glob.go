package policy

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// maxPatternBytes is the maximum length of a pattern in a policy file. Real document IDs and
// routing keys are shorter, so a longer pattern is a mistake. The limit also keeps matching cheap.
const maxPatternBytes = 512

// globKind distinguishes literal characters from wildcards in a compiled pattern.
type globKind uint8

const (
	globRune globKind = iota // A literal character.
	globOne                  // "?" matches any single character.
	globRun                  // "*" matches zero or more characters.
)

// globToken is one element of a compiled pattern.
type globToken struct {
	kind globKind
	r    rune
}

// Glob is a wildcard pattern that must match a whole name. "*" matches zero or more characters,
// including slashes, and "?" matches exactly one. A backslash escapes the next character. A Glob is
// immutable and safe for concurrent use.
type Glob struct {
	raw    string
	tokens []globToken
}

// ParseGlob compiles a wildcard pattern. The empty pattern matches only the empty name, which is
// how a policy selects the default exchange.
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
			// Collapse consecutive stars. They match the same names as a single star, which is
			// cheaper to evaluate.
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
		return Glob{}, fmt.Errorf("pattern ends with a backslash; write two backslashes to match a literal one")
	}
	return g, nil
}

// literal returns the only name that the pattern matches, or false if the pattern contains
// wildcards.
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

// Match reports whether the pattern matches the whole name. It takes at most len(pattern) *
// len(name) steps, because it only backtracks to the most recent star. That is enough, since that
// star can absorb any text that an earlier star could have matched.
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

// reserved reports whether the pattern begins with a literal underscore. Only such patterns can
// match CouchDB's design documents and local documents.
func (g Glob) reserved() bool {
	return len(g.tokens) > 0 && g.tokens[0] == globToken{kind: globRune, r: '_'}
}

// covers reports whether g is known to match every name that other matches. It only detects
// identical patterns and "*". The parser uses it to find unreachable rules, where a false negative
// is harmless.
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
			// One of the patterns is at a star. Either skip the star, or let it consume the other
			// pattern's next token.
			return from(i+1, j) || from(i, j+1)
		case i == len(a) || j == len(b):
			return i == len(a) && j == len(b)
		}
		return (a[i].kind == globOne || b[j].kind == globOne || a[i].r == b[j].r) && from(i+1, j+1)
	}
	return from(0, 0)
}
