package journalstore

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const storedEntry = `3 1000 2000 9,8, ["a row", "with spaces"]`

func TestStoredEntryParses(t *testing.T) {
	entry, ok := parseEntry(storedEntry)

	require.True(t, ok)
	assert.Equal(t, Entry{Times: 3, First: 1000, Last: 2000, Tokens: []uint64{9, 8}, Row: `["a row", "with spaces"]`}, entry)
}

func FuzzParseEntry(f *testing.F) {
	f.Add(storedEntry)
	f.Add(`1 2 3  ["me"]`)
	f.Fuzz(func(t *testing.T, stored string) {
		entry, ok := parseEntry(stored)
		if !ok {
			return
		}
		again, _ := parseEntry(fmt.Sprintf("%d %d %d %s %s", entry.Times, entry.First, entry.Last, formatTokens(entry.Tokens), entry.Row))
		assert.Equal(t, entry, again)
	})
}
