package valkeystore

import "strings"

// luaWords returns the names, keywords and numbers in Lua source that has no comments. It skips
// single-quoted strings and field names, so that the linker mistakes neither for a definition.
//
// Every process links its scripts on first use. Under the race detector, a regular expression would
// make that several times slower.
func luaWords(source string) []string {
	var words []string
	for source != "" {
		n := wordLength(source)
		switch {
		case n > 0:
			words = append(words, source[:n])
		case strings.HasPrefix(source, ".."):
			n = 2
		case source[0] == '.':
			n = wordLength(source[1:]) + 1
		case source[0] == '\'':
			n = max(stringLength(source), 1)
		default:
			n = 1
		}
		source = source[n:]
	}
	return words
}

// wordLength returns the number of ASCII letters, digits and underscores at the start of s.
func wordLength(s string) int {
	for i := range len(s) {
		if c := s[i]; c != '_' && (c < '0' || c > '9') && (c < 'A' || c > 'Z') && (c < 'a' || c > 'z') {
			return i
		}
	}
	return len(s)
}

// stringLength returns the length of the single-quoted string at the start of s, including its
// quotes. It returns 0 if the string doesn't end on the same line.
func stringLength(s string) int {
	line, _, _ := strings.Cut(s, "\n")
	for i := 1; i < len(line); i++ {
		switch line[i] {
		case '\\':
			i++
		case '\'':
			return i + 1
		}
	}
	return 0
}
