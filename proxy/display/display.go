// Package display formats texts for an operator's terminal, page and shell.
//
// This package may change with any version: other programs must not import it.
package display

import (
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// Duration formats milliseconds as a readable duration.
func Duration(ms int64) string {
	d := time.Duration(ms) * time.Millisecond
	if d >= time.Second {
		d = d.Round(time.Second)
	}
	return d.String()
}

// Count formats a number with its noun.
func Count(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return strconv.Itoa(n) + " " + many
}

// IsControl reports whether a character controls a terminal or the direction of text.
func IsControl(r rune) bool { return unicode.IsControl(r) || unicode.Is(unicode.Bidi_Control, r) }

// Printable replaces each control character of a text by a space.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		if IsControl(r) {
			return ' '
		}
		return r
	}, text)
}

// plainWord matches a word that no shell changes. zsh expands one that begins with an equals sign.
var plainWord = regexp.MustCompile(`^[\w@%+:,./-][\w@%+=:,./-]*$`)

// ShellWord returns a text as one word of a shell, in quotes if it needs them.
func ShellWord(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return ShellQuoted(text)
}

// ShellQuoted returns a text as one word of a shell, always in quotes.
func ShellQuoted(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }
