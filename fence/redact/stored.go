package redact

import "strings"

// StoredError masks an error that was read from the lease store. The sidecar that stored it may
// have had no rules for webhooks. The other rules are not applied again, because a second pass of
// [Text] could hide more than the first.
func StoredError(text string) string {
	m := newMasker(text, isShortened(text))
	m.markWebhooks()
	return m.masked()
}

// StoredTitle masks a job's title that was read from the lease store, or a text that includes
// titles. The sidecar that stored it may not have masked titles.
func StoredTitle(text string) string { return URLs(text, isShortened(text)) }

// storedTitleBytes is the length at which a stored title was cut, without an ellipsis.
const storedTitleBytes = 255

func isShortened(text string) bool {
	return strings.HasSuffix(text, "...") || len(text) == storedTitleBytes
}
