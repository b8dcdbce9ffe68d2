package redact

import (
	"regexp"
	"strings"
)

var (
	// addressWithoutScheme matches credentials and a host without a URL scheme, such as
	// app:secret@db:5432. It doesn't match mailto:ada@example.org.
	addressWithoutScheme = regexp.MustCompile(`:\S+@[\w.-]+(?::\d|[/(])`)
	// secretParameter matches a URL parameter whose name indicates a secret. The secret is the text
	// between the two capture groups.
	secretParameter = regexp.MustCompile(`(?i)([?&;#](?:[\w.-]*` + secretName + `|key|pass|auth|sig)=)[^\s&]+()`)
)

// URLs masks the credentials, secret parameters and webhook tokens in the URLs that text contains.
// It is meant for identifying text such as a job title, which must remain recognizable. Unlike
// [Text], it therefore doesn't mask ordinary words or other query values.
//
// Harmless text around an @ can look like credentials, and is masked too. For example,
// docker://nginx@sha256:ab12cd becomes docker://***@sha256:***.
func URLs(text string, mayBeTruncated bool) string {
	if !strings.ContainsAny(text, "/@=") {
		return text
	}
	m := newMasker(text, mayBeTruncated)
	if strings.Contains(text, "://") || addressWithoutScheme.MatchString(text) {
		m.markAllUserinfo()
	}
	if strings.Contains(text, "=") {
		m.markMatches([]byte(text), secretParameter)
	}
	m.markWebhooks()
	return m.masked()
}
