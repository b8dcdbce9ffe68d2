package policy

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"
	"golang.org/x/text/encoding"
	utf "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// typographicQuotes are the characters that word processors and input methods substitute for
// straight quotes.
const typographicQuotes = "‘’‚‛“”„‟«»‹›′″〝〞〟＂＇"

// describePasted describes r and says how to fix it, if r is a character that text picks up when it
// is copied from a document or a web page. Otherwise it returns "". YAML treats such a character as
// part of a name, which then looks right but matches nothing. previous is the character before r.
func describePasted(previous, r rune) (what, fix string) {
	const useSpace = "replace it with a regular space or remove it"
	switch {
	case r <= unicode.MaxASCII, isPartOfSpelling(previous, r):
	case strings.ContainsRune(typographicQuotes, r):
		return fmt.Sprintf("the typographic quote %c", r), "replace it with a straight quote"
	case r == '\u2010', r == '\u2011':
		return "a typographic hyphen", "replace it with a regular hyphen"
	case r == '\u00a0', r == '\u2007', r == '\u202f':
		return "a non-breaking space", useSpace
	case unicode.Is(unicode.Zs, r), r == '\u2800': // U+2800 is the blank Braille pattern.
		return "an unusual space", useSpace
	case unicode.In(r, unicode.White_Space, unicode.Cf, unicode.Variation_Selector, unicode.Other_Default_Ignorable_Code_Point):
		return "an invisible character", "remove it"
	}
	return "", ""
}

// isPartOfSpelling reports whether r is one of the invisible characters that emoji and scripts such
// as Persian and Sinhala need, in a place where it may be needed.
func isPartOfSpelling(previous, r rune) bool {
	isEmojiTag := r >= '\U000e0020' && r <= '\U000e007f'
	return (isEmojiTag || unicode.In(r, unicode.Join_Control, unicode.Variation_Selector)) &&
		previous > unicode.MaxLatin1 && !unicode.In(previous, unicode.Latin, unicode.Greek, unicode.Cyrillic)
}

// replacePasted replaces each character of text that [describePasted] describes.
func replacePasted(text string, with func(offset int, r rune, what, fix string) string) string {
	var out strings.Builder
	var previous rune
	for offset, r := range text {
		if what, fix := describePasted(previous, r); what != "" {
			out.WriteString(with(offset, r, what, fix))
			previous = 0
		} else {
			out.WriteRune(r)
			previous = r
		}
	}
	return out.String()
}

// Escape writes the characters that [Parse] refuses as YAML escapes. Generated YAML needs this,
// because a real name may contain them. The names in text must be in double quotes.
func Escape(text string) string {
	return replacePasted(text, func(_ int, r rune, _, _ string) string { return escapeOf(r) })
}

func escapeOf(r rune) string { return fmt.Sprintf(ifElse(r > 0xffff, `\U%08X`, `\u%04X`), r) }

// markerEdge is a private-use character. Two of them enclose the number of a pasted character.
const markerEdge = "\U0010fffd"

var (
	marker = regexp.MustCompile(markerEdge + `(\d+)` + markerEdge)
	// comment matches a YAML comment. It also matches and captures quoted text, in which # is an
	// ordinary character.
	comment = regexp.MustCompile(`(?m)("(?:[^"\\\n]|\\.)*"|'[^'\n]*')|(?:^|[ \t])#.*`)
)

// pastedCharacters returns a problem for each line of a policy file that has a pasted character
// outside of a comment.
//
// A parsed value doesn't show whether a character was written as an escape, or on which line. Each
// pasted character is therefore replaced with a numbered marker, and the YAML parser determines
// which markers end up in names and values.
func pastedCharacters(data []byte) (problems []string) {
	// Like the YAML parser, accept a byte order mark and UTF-16. The decoders never fail.
	text, _, _ := transform.String(utf.BOMOverride(encoding.Nop.NewDecoder()), string(data))
	text = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
	type pasted struct {
		offset    int
		r         rune
		what, fix string
	}
	var all []pasted
	marked := replacePasted(text, func(offset int, r rune, what, fix string) string {
		all = append(all, pasted{offset, r, what, fix})
		return markerEdge + strconv.Itoa(len(all)-1) + markerEdge
	})
	if all == nil {
		return nil
	}
	endOfReported := 0
	for _, match := range marker.FindAllStringSubmatch(withoutComments(marked), -1) {
		n, err := strconv.Atoi(match[1])
		if err != nil || n >= len(all) || all[n].offset < endOfReported || len(problems) == maxProblems {
			continue
		}
		c := all[n]
		before := text[:c.offset]
		rest, _, _ := strings.Cut(text[c.offset:], "\n")
		endOfReported = c.offset + len(rest)
		problems = append(problems, fmt.Sprintf("line %d: column %d has %s (%U); %s, or, if it is intended, write %s inside double quotes",
			strings.Count(before, "\n")+1, len([]rune(before[strings.LastIndex(before, "\n")+1:]))+1, c.what, c.r, c.fix, escapeOf(c.r)))
	}
	return problems
}

// withoutComments returns the names and values in a YAML file, in order. If the file isn't valid
// YAML, it returns the text without anything that looks like a comment.
func withoutComments(file string) string {
	var text strings.Builder
	var walk func(n *yaml.Node)
	walk = func(n *yaml.Node) {
		text.WriteString(n.Value + "\n")
		for _, child := range n.Content {
			walk(child)
		}
	}
	for dec := yaml.NewDecoder(strings.NewReader(file)); ; {
		var doc yaml.Node
		if err := dec.Decode(&doc); errors.Is(err, io.EOF) {
			return text.String()
		} else if err != nil {
			return comment.ReplaceAllString(file, "$1")
		}
		walk(&doc)
	}
}
