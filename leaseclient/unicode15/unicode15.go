// Package unicode15 limits text to the characters of Unicode 15.0. It is internal to Fencerider and
// may change in any version. Other programs must not import it.
//
// Each Go release can add characters, which then become letters, gain a lowercase form or become
// printable. Lock keys and stored digests must be the same in every build, so the code that
// computes them treats all later characters as unassigned.
package unicode15

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"golang.org/x/text/unicode/rangetable"
)

var assigned = rangetable.Assigned("15.0.0")

// Lacks reports whether r is unassigned in Unicode 15.0.
func Lacks(r rune) bool { return r > unicode.MaxASCII && !unicode.Is(assigned, r) }

// Sprintf is like [fmt.Sprintf], but escapes the characters that Unicode 15.0 lacks, as %q does for
// an unassigned character. Use it to quote text that is hashed. It changes the whole result and
// replaces invalid UTF-8, so don't pass binary data to %s.
func Sprintf(format string, args ...any) string {
	var b strings.Builder
	for _, r := range fmt.Sprintf(format, args...) {
		if Lacks(r) {
			b.WriteString(strings.Trim(strconv.QuoteRuneToASCII(r), "'"))
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}
