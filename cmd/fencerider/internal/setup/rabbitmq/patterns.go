package rabbitmq

import (
	"context"
	"errors"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"github.com/dlclark/regexp2/v2"
)

// possessive matches a possessive PCRE quantifier such as "*+", which regexp doesn't support.
// [Matches] substitutes the plain quantifier, which matches the same names and possibly more.
var possessive = regexp.MustCompile(`([^\\][*+?}])\+`)

// escape matches either a \Q...\E quoted section, whose \E is optional at the end of the pattern,
// or a single backslash escape.
var escape = regexp.MustCompile(`(?s)\\Q.*?(\\E|$)|\\.`)

// unknownEscapes lists the letters of the PCRE escapes, such as \h, that regexp2 would misread as
// literal characters.
const unknownEscapes = "CEHKNRVXgho"

// ErrUnknownEscape means that a pattern uses a PCRE escape that [Matches] can't evaluate.
var ErrUnknownEscape = errors.New("the pattern contains an unsupported PCRE escape sequence")

// expandQuotations replaces each \Q...\E section of a pattern with individually escaped characters.
// It also reports whether the pattern contains an escape listed in unknownEscapes.
func expandQuotations(pattern string) (expanded string, hasUnknownEscape bool) {
	expanded = escape.ReplaceAllStringFunc(pattern, func(text string) string {
		if quoted, isQuotation := strings.CutPrefix(text, `\Q`); isQuotation {
			return regexp.QuoteMeta(strings.TrimSuffix(quoted, `\E`))
		}
		if strings.ContainsAny(text, unknownEscapes) {
			hasUnknownEscape = true
		}
		return text
	})
	return expanded, hasUnknownEscape
}

const matchTimeout = 10 * time.Second

// Matches reports whether name matches a RabbitMQ pattern, which uses PCRE syntax. It falls back to
// regexp2 for syntax that Go's regexp package lacks, such as the lookahead in `^(?!amq\.)`.
func Matches(pattern, name string) (bool, error) {
	pattern, hasUnknownEscape := expandQuotations(pattern)
	pattern = possessive.ReplaceAllString(pattern, "$1")
	if plain, err := regexp.Compile(pattern); err == nil {
		return plain.MatchString(name), nil
	}
	extended, err := regexp2.Compile(pattern, regexp2.RE2)
	if err != nil {
		return false, err
	}
	if hasUnknownEscape {
		return false, ErrUnknownEscape
	}
	extended.MatchTimeout = matchTimeout
	return extended.MatchString(name)
}

// IsPattern reports whether a pattern appears to be valid PCRE, as RabbitMQ requires. It checks
// with `grep -P` if that is available. Otherwise it accepts unusual syntax that it can't verify,
// and leaves the validation to RabbitMQ.
func IsPattern(pattern string) bool {
	if hasPCRE := grepAccepts("."); hasPCRE {
		return grepAccepts(pattern)
	}
	_, err := Matches(pattern, "")
	return err == nil || errors.Is(err, ErrUnknownEscape) || specialGroup.MatchString(pattern)
}

// specialGroup matches the start of a special PCRE group, such as `(?|` or `(*FAIL`.
var specialGroup = regexp.MustCompile(`\((\?|\*[A-Z])`)

func grepAccepts(pattern string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), matchTimeout)
	defer cancel()
	grep := exec.CommandContext(ctx, "grep", "-qP", "-e", pattern+"|.")
	grep.Stdin = strings.NewReader("x\n")
	return grep.Run() == nil
}
