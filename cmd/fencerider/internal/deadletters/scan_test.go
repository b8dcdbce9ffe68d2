package deadletters

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/why"
)

// scanThatPrints has a rabbitmqctl that prints some lines.
func scanThatPrints(t *testing.T, lines ...string) Scan {
	t.Helper()
	script := filepath.Join(t.TempDir(), "ctl")
	require.NoError(t, os.WriteFile(script, []byte("cat <<END\n"+strings.Join(lines, "\n")+"\nEND\n"), 0o600))
	return Scan{Control: rabbitmq.Control{Line: "sh " + script}, VHost: "/", Queue: "jobs"}
}

func TestListIsWholeOrAnError(t *testing.T) {
	const letter = "letter,00ff,1700000000,12,am9iLTE=,c2hpcA==,cmVqZWN0ZWQ="

	listing, err := scanThatPrints(t, "a warning of Erlang", letter, "end,1", "ok").List(t.Context())

	require.NoError(t, err)
	want := Letter{Name: "00ff", DiedAt: 1_700_000_000_000, Reason: "rejected", Bytes: 12, Kind: "ship", MessageID: "job-1"}
	assert.Equal(t, []Letter{want}, listing.Letters)
	for _, lines := range [][]string{{letter, "end,2", "ok"}, {letter, "ok"}, {letter, "end,1"}, {letter + "!", "end,1", "ok"}} {
		listing, err := scanThatPrints(t, lines...).List(t.Context())
		require.Error(t, err, lines)
		assert.Empty(t, listing.Letters, lines)
	}
}

func TestOddIDsAreRefusedBeforeAScan(t *testing.T) {
	scan := scanThatPrints(t, "end,0", "ok")
	for want, ids := range map[string][]string{
		"name each letter":    nil,
		"--id is empty":       {"job-1", ""},
		"at most 100 letters": slices.Repeat([]string{"a"}, maxIDs+1),
		"at most 255 bytes":   {strings.Repeat("a", maxIDBytes+1)},
		"printable text":      {"a\x1b[2J"},
	} {
		require.ErrorContains(t, scan.Drop(t.Context(), ids), want)
	}

	longest := slices.Repeat([]string{strings.Repeat("€", maxIDBytes/len("€"))}, maxIDs)
	assert.NoError(t, scan.Drop(t.Context(), longest), "the longest ids fit into one argument")
}

func TestLetterGetsTheLatestFailureOfItsID(t *testing.T) {
	failed := func(at leaseclient.StoreTime, queue, id, text string) journal.Row {
		return journal.Row{At: at, Error: text, Label: jobs.Label{Queue: queue, MessageID: id}, Lock: leaseclient.Identity{TargetID: "key of " + text}}
	}
	suspected := failed(5, "jobs", "a", "suspected")
	suspected.Suspects = "a or b"
	listing := Listing{Queue: "jobs", Letters: []Letter{{MessageID: "a"}, {MessageID: "a long id"}, {MessageID: "b"}, {}}}

	listing.AddFailures([]journal.Row{
		failed(6, "mail", "a", "elsewhere"),
		suspected,
		failed(4, "jobs", "", "nameless"),
		failed(3, "jobs", "a", "latest"),
		failed(2, "jobs", "a long"+journal.Cut, "cut"),
		failed(1, "jobs", "a", "earlier"),
	})

	assert.Equal(t, []Letter{
		{MessageID: "a", Key: "key of latest", LatestFailure: "latest"},
		{MessageID: "a long id", Key: "key of cut", LatestFailure: "cut"},
		{MessageID: "b"},
		{},
	}, listing.Letters)
}

func TestTableHasColumnsForFailuresOnlyIfItKnowsOne(t *testing.T) {
	listing := Listing{JournalAnswered: true, Letters: []Letter{{Name: "00ff", MessageID: "a"}, {Name: "11ee"}}}
	var without, with strings.Builder

	require.NoError(t, listing.Print(&without))
	listing.Letters[0].LatestFailure = "KeyError"
	require.NoError(t, listing.Print(&with))

	assert.NotContains(t, without.String(), "FAILURE")
	assert.Regexp(t, `(?m)LATEST FAILURE.*\n00ff .* a +- +KeyError\n11ee .* -$`, with.String())
}

func FuzzLetterIsOnePrintableRow(f *testing.F) {
	f.Add("1700000000", "job-1", "ship")
	f.Add("18446744073709551615", "a\x1b[2J\n\u202eb", "c\td\xff")
	f.Fuzz(func(t *testing.T, died, id, kind string) {
		encode := func(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }
		letter, isLetter := parseLetter([]string{"00ff", died, "1", encode(id), encode(kind), ""})
		require.True(t, isLetter)
		var table strings.Builder

		require.NoError(t, Listing{Letters: []Letter{letter}}.Print(&table))

		rows := strings.Split(strings.TrimSuffix(table.String(), "\n"), "\n")
		require.Len(t, rows, 2)
		assert.False(t, strings.ContainsFunc(rows[1], why.IsControl), rows[1])
	})
}
