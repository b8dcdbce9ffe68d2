package policy

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"
)

// Topic is a pattern that matches routing keys the way a topic exchange does. Words are separated
// by dots, "*" matches exactly one word, and "#" matches zero or more words. A Topic is immutable
// and safe for concurrent use.
type Topic struct {
	raw   string
	words []string
}

// ParseTopic compiles a routing key pattern. A "*" or "#" inside a word is an error, because
// RabbitMQ treats it as a literal character, while someone who writes "new*" expects a wildcard.
func ParseTopic(pattern string) (Topic, error) {
	if len(pattern) > maxPatternBytes {
		return Topic{}, fmt.Errorf("pattern is longer than %d bytes", maxPatternBytes)
	}
	if !utf8.ValidString(pattern) {
		return Topic{}, fmt.Errorf("pattern is not valid UTF-8")
	}
	t := Topic{raw: pattern}
	for _, w := range routingWords(pattern) {
		if w != "*" && w != "#" && strings.ContainsAny(w, "*#") {
			return Topic{}, fmt.Errorf("'*' and '#' must be whole words in a routing key pattern, as in orders.*.created")
		}
		// Collapse consecutive "#" words, which match the same routing keys as a single "#".
		if n := len(t.words); w == "#" && n > 0 && t.words[n-1] == "#" {
			continue
		}
		t.words = append(t.words, w)
	}
	return t, nil
}

// routingWords splits a routing key into words the way RabbitMQ does: an empty key has no words,
// but the empty string between two dots counts as a word.
func routingWords(key string) []string {
	if key == "" {
		return nil
	}
	return strings.Split(key, ".")
}

// String returns the pattern as it was written.
func (t Topic) String() string { return t.raw }

// Match reports whether the pattern matches the whole routing key. Like [Glob.Match], it only
// backtracks to the most recent "#", so even a malicious key takes at most len(pattern) * len(key)
// steps.
func (t Topic) Match(key string) bool {
	words := routingWords(key)
	p, w := 0, 0
	hash, from := -1, 0
	for w < len(words) {
		if p < len(t.words) {
			switch t.words[p] {
			case "#":
				hash, from = p, w
				p++
				continue
			case "*", words[w]:
				p++
				w++
				continue
			}
		}
		if hash < 0 {
			return false
		}
		from++
		p, w = hash+1, from
	}
	for p < len(t.words) && t.words[p] == "#" {
		p++
	}
	return p == len(t.words)
}

// covers reports whether t is known to match every routing key that other matches. It only detects
// identical patterns and "#".
func (t Topic) covers(other Topic) bool {
	return slices.Equal(t.words, []string{"#"}) || slices.Equal(t.words, other.words)
}
