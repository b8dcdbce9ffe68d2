package rabbitmq

import (
	"context"
	"errors"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"github.com/dlclark/regexp2"
)

// possessive matches a quantifier of PCRE that neither library knows. The plain quantifier accepts the same names, or more.
var possessive = regexp.MustCompile(`([^\\][*+?}])\+`)

// escape matches a quotation, which ends at \E or with the pattern, or another escape.
var escape = regexp.MustCompile(`(?s)\\Q.*?(\\E|$)|\\.`)

// unknownEscapes are those of PCRE that regexp2 would take for letters.
const unknownEscapes = "CEHKNRVXgho"

// ErrUnknownEscape says that only RabbitMQ can evaluate a pattern.
var ErrUnknownEscape = errors.New("the pattern has an escape that only PCRE knows")

// expandQuotations replaces each \Q...\E with single escapes. It also reports an escape that neither library knows.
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

// Matches evaluates a pattern of RabbitMQ, whose syntax is PCRE's. Go's own package lacks the lookahead of `^(?!amq\.)`.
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

// IsPattern reports whether RabbitMQ may accept a pattern. It asks grep, if that has PCRE. Otherwise it leaves
// rare syntax to RabbitMQ.
func IsPattern(pattern string) bool {
	if hasPCRE := grepAccepts("."); hasPCRE {
		return grepAccepts(pattern)
	}
	_, err := Matches(pattern, "")
	return err == nil || errors.Is(err, ErrUnknownEscape) || specialGroup.MatchString(pattern)
}

// specialGroup matches the start of an extension of PCRE, such as `(?|` or `(*FAIL`.
var specialGroup = regexp.MustCompile(`\((\?|\*[A-Z])`)

func grepAccepts(pattern string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), matchTimeout)
	defer cancel()
	grep := exec.CommandContext(ctx, "grep", "-qP", "-e", pattern+"|.")
	grep.Stdin = strings.NewReader("x\n")
	return grep.Run() == nil
}
