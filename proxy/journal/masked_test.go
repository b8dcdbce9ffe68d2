package journal

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSecretsThatAnEarlierReleaseHasStoredAreMaskedOnReading(t *testing.T) {
	var stored Row
	stored.Error = "HTTPError: 429 for url: https://***@chat.test/services/T01/B01/hunter2"
	stored.Title = "https://app:hunter2@shop.test/a"
	stored.Suspects = "jobs for https://app:hunter2@shop.test/a (id 7)"
	entry, fits := entryOf("name", stored)
	require.True(t, fits)

	got, ok := rowOf(entry)

	require.True(t, ok)
	assert.Equal(t, "HTTPError: 429 for url: https://***@chat.test/services/T01/B01/***", got.Error)
	assert.Equal(t, "https://***@shop.test/a", got.Title)
	assert.Equal(t, "jobs for https://***@shop.test/a (id 7)", got.Suspects)
}
