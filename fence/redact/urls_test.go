package redact

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestURLsMasksSecrets(t *testing.T) {
	for text, want := range map[string]string{
		"https://app:hunter2@shop.test/a?id=7":            "https://***@shop.test/a?id=7",
		"import from ftp://app:p@ss/hunter2@files/a.csv":  "import from ftp://***@files/a.csv",
		"redis://:hunter2@cache":                          "redis://***@cache",
		"app:hunter2@db:5432/shop":                        "***@db:5432/shop",
		"https://shop.test/a?id=7&password=hunter2&p=2":   "https://shop.test/a?id=7&password=***&p=2",
		"https://s3.test/a?X-Amz-Signature=hunter2":       "https://s3.test/a?X-Amz-Signature=***",
		"jdbc:sqlserver://db;user=app;password=hunter2":   "jdbc:sqlserver://db;user=app;password=***",
		"https://hooks.slack.com/services/T01/B01/hunter": "https://hooks.slack.com/services/T01/B01/***",
	} {
		assert.Equal(t, want, URLs(text, false))
		assert.Equal(t, want, StoredTitle(want), "a title that is masked already")
	}
}

func TestURLsLeavesOrdinaryTitles(t *testing.T) {
	for _, text := range []string{
		"Basic plan for Bearer bonds",
		"reset password: Ada",
		"user:ada@example.org",
		"https://shop.test:8443/items?id=7&page=2#top",
		"https://social.example.org/@ada",
		"https://shop.test/a for ada@example.org",
	} {
		assert.Equal(t, text, URLs(text, false))
	}
}

func TestStoredTextThatWasCutInASecretIsMasked(t *testing.T) {
	const address = " https://app:hunter2"
	assert.Equal(t, "https://chat.test/hooks/***...", StoredError("https://chat.test/hooks/hunter2..."))
	assert.NotContains(t, StoredTitle(address+"..."), "hunter")
	assert.NotContains(t, StoredTitle(strings.Repeat("x", storedTitleBytes-len(address))+address), "hunter")
}

func FuzzURLs(f *testing.F) {
	f.Add("https://app:hunter2@hooks.test/webhook/a?token=b", true)
	f.Fuzz(func(t *testing.T, text string, mayBeTruncated bool) {
		if masked := URLs(text, mayBeTruncated); masked != text {
			assert.Contains(t, masked, "***")
		}
	})
}
