// Package display formats text for operators: terminal output, the status page, and commands to
// paste into a shell.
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

// Duration formats a number of milliseconds as a readable duration, such as "1m30s". Durations of a
// second or more are rounded to whole seconds.
func Duration(ms int64) string {
	d := time.Duration(ms) * time.Millisecond
	if d >= time.Second {
		d = d.Round(time.Second)
	}
	return d.String()
}

// Count formats n followed by the singular or plural noun, such as "1 job" or "3 jobs".
func Count(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return strconv.Itoa(n) + " " + many
}

// IsControl reports whether r is a terminal control character or a Unicode bidirectional control
// character.
func IsControl(r rune) bool { return unicode.IsControl(r) || unicode.Is(unicode.Bidi_Control, r) }

// Printable replaces each control character in text with a space.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		if IsControl(r) {
			return ' '
		}
		return r
	}, text)
}

// plainWord matches a word that needs no quoting in any shell. A leading equals sign is excluded
// because zsh expands it.
var plainWord = regexp.MustCompile(`^[\w@%+:,./-][\w@%+=:,./-]*$`)

// ShellWord returns text as a single shell argument, quoting it only if necessary.
func ShellWord(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return ShellQuoted(text)
}

// ShellQuoted returns text as a single shell argument, always enclosed in single quotes.
func ShellQuoted(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }
