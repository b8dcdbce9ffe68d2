package suggest

import (
	"regexp"
	"slices"
	"strings"
)

// generatedWord matches a word that looks like a random ID or contains a process ID.
var generatedWord = regexp.MustCompile(`(?i)^[\da-f]{8,}$|\d\pL+\d.{3}|.{3}\d\pL+\d|\d{4}`)

// whyNameMayChange explains why a queue may have a different name after a restart or on another
// host, in which case its rule would stop matching. It returns "" if the name looks stable.
func (s *suggestion) whyNameMayChange(q *queueRule) string {
	host, _, _ := strings.Cut(s.Host, ".")
	var ofHost, temporary bool
	for name, rule := range s.ruleOf {
		if rule == q {
			ofHost = ofHost || host != "" && strings.Contains(spacedWords(name), spacedWords(host))
			temporary = temporary || s.Usages[name].Temporary
		}
	}
	switch {
	case ofHost:
		return "The queue's name contains the name of the host on which it was observed."
	case slices.ContainsFunc(nameToken.FindAllString(q.pattern, -1), generatedWord.MatchString):
		return "Part of the queue's name looks generated."
	case temporary:
		return "The queue is exclusive, auto-delete or expiring, so its name may change on each restart or differ between hosts."
	}
	return ""
}

// betweenWords matches the separators in a name: any run of characters other than letters and
// digits.
var betweenWords = regexp.MustCompile(`[^\pL\d]+`)

// spacedWords returns the words of name in lower case, with a space before and after each word, so
// that a substring search matches only whole words.
func spacedWords(name string) string {
	return betweenWords.ReplaceAllString(" "+strings.ToLower(name)+" ", " ")
}
