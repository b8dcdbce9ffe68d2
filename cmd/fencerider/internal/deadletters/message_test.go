package deadletters

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/rabbit/wire"
)

func TestMessageNameIsStableAcrossDeliveries(t *testing.T) {
	name := func(body string, headers ...string) string {
		return testMessage{body: body, headers: headers}.message(t).name()
	}

	assert.Equal(t, name("a", "b", "1", "c", "2"), name("a", "c", "2", "x-delivery-count", "1", "b", "1"))
	assert.NotEqual(t, name("a"), name("b"))
	assert.NotEqual(t, name("a", "x-key", "1"), name("a", "x-key", "2"))
}

func TestTableHasOnlyTheColumnsThatItNeeds(t *testing.T) {
	listing := Listing{Queue: "jobs", Messages: []Message{{Name: "00ff", MessageID: "a", DiedIn: "jobs"}, {Name: "11ee"}}}
	var without, with strings.Builder

	require.NoError(t, listing.Print(&without))
	listing.Messages[0].LatestFailure = "KeyError"
	listing.Messages[1].DiedIn = "mails"
	require.NoError(t, listing.Print(&with))

	assert.NotRegexp(t, "FAILURE|SOURCE QUEUE", without.String())
	assert.Regexp(t, `(?m)SOURCE QUEUE +KEY +LATEST FAILURE\n00ff .* a +jobs +- +KeyError\n11ee .* mails +- +-$`, with.String())
}

func FuzzMessageIsOnePrintableRow(f *testing.F) {
	for _, g := range []testMessage{
		{id: "job-1", kind: "ship", deaths: rejected("jobs", noon)},
		{id: "a\x1b[2J\n\u202eb", kind: "c\td\xff", deaths: []death{{queue: "\n", reason: "expired", at: -1000}}},
	} {
		f.Add(g.message(f).properties.Rewrite(func(string) bool { return false }, nil, ""))
	}
	f.Fuzz(func(t *testing.T, encoded []byte) {
		properties, _ := wire.ParseProperties(encoded)
		msg := newMessageDigester(properties, "jobs").describe(noon)
		var table strings.Builder

		require.NoError(t, Listing{Messages: []Message{msg}}.Print(&table))

		rows := strings.Split(strings.TrimSuffix(table.String(), "\n"), "\n")
		require.Len(t, rows, 2)
		assert.False(t, strings.ContainsFunc(rows[1], display.IsControl), rows[1])
	})
}
