package suggest

import (
	"regexp"
	"slices"
	"strings"
)

// generatedWord matches a word that looks like a random id, or that ends in the number of a process.
var generatedWord = regexp.MustCompile(`(?i)^[\da-f]{8,}$|\d\pL+\d.{3}|.{3}\d\pL+\d|\d{4}`)

// whyNameMayChange says why the rule of a queue may not match at the next start or on another host; empty if nothing shows that.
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
		return "Its name has the name of the host on which it was observed."
	case slices.ContainsFunc(nameToken.FindAllString(q.pattern, -1), generatedWord.MatchString):
		return "A part of its name looks generated."
	case temporary:
		return "It is exclusive, auto-delete or expiring, and such a queue often has another name at each start or on each host."
	}
	return ""
}

// betweenWords matches the text between the words of a name.
var betweenWords = regexp.MustCompile(`[^\pL\d]+`)

// spacedWords returns the words of a name in lower case, with a space on both sides of each.
func spacedWords(name string) string {
	return betweenWords.ReplaceAllString(" "+strings.ToLower(name)+" ", " ")
}
