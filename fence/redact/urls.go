package redact

import (
	"regexp"
	"strings"
)

var (
	// addressWithoutScheme matches a text such as app:secret@db:5432, but not mailto:ada@example.org.
	addressWithoutScheme = regexp.MustCompile(`:\S+@[\w.-]+(?::\d|[/(])`)
	// secretParameter matches a parameter of a URL whose name says that it is a secret, with the same
	// two groups as in secrets.
	secretParameter = regexp.MustCompile(`(?i)([?&;#](?:[\w.-]*` + secretName + `|key|pass|auth|sig)=)[^\s&]+()`)
)

// URLs masks the credentials, the secret parameters and the webhook secrets of the URLs in a text.
// It is meant for a text that identifies something, such as a job's title. Unlike [Text], it
// therefore leaves ordinary words and the other values of a query alone.
func URLs(text string, mayBeCut bool) string {
	if !strings.ContainsAny(text, "/@=") {
		return text
	}
	m := newMasker(text, mayBeCut)
	if strings.Contains(text, "://") || addressWithoutScheme.MatchString(text) {
		m.markAllUserinfo()
	}
	if strings.Contains(text, "=") {
		m.markMatches([]byte(text), secretParameter)
	}
	m.markWebhooks()
	return m.masked()
}
