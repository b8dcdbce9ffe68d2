package redact

import "strings"

// StoredError masks webhook secrets in an error message that was read from the lease store, because
// an older sidecar may have stored it without masking them. The other rules aren't applied again,
// because a second pass of [Text] could mask more than the first.
func StoredError(text string) string {
	m := newMasker(text, isShortened(text))
	m.markWebhooks()
	return m.masked()
}

// StoredTitle masks the secrets in a job title that was read from the lease store, or in text that
// contains such titles. An older sidecar may have stored the title unmasked.
func StoredTitle(text string) string { return URLs(text, isShortened(text)) }

// storedTitleBytes is the length to which stored titles were truncated. No ellipsis was added, so
// any title of exactly this length may be truncated.
const storedTitleBytes = 255

func isShortened(text string) bool {
	return strings.HasSuffix(text, "...") || len(text) == storedTitleBytes
}
