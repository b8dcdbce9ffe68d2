package journal

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
)

func cancelled(key string, token uint64) jobs.Record {
	r := newRecord(jobs.Rejected, key, token)
	r.Cause = jobs.Cancelled
	return r
}

func TestCancelledAttemptIsShownOnce(t *testing.T) {
	t.Parallel()
	f := newFixture(t)

	f.write(newRecord(jobs.Repeated, "once", 2), cancelled("once", 2))
	f.write(newRecord(jobs.Repeated, "twice", 1), newRecord(jobs.Repeated, "twice", 3), cancelled("twice", 3))
	f.write(newRecord(jobs.Repeated, "other", 2))

	once := f.read("once").Rows
	require.Len(t, once, 1)
	assert.Equal(t, jobs.Cancelled, once[0].Cause)
	twice := f.read("twice").Rows
	require.Len(t, twice, 2)
	assert.Equal(t, []uint64{1}, twice[1].Tokens)
	assert.EqualValues(t, 1, twice[1].Times)
	assert.Len(t, f.read().Rows, 4, "with the same token of another key")
}

func TestRowHasTheDigestOnlyOfAJobThatCanBeCancelled(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	alone, shared := newRecord(jobs.Requeued, "alone", 1), newRecord(jobs.Requeued, "shared", 1)
	alone.Digest = "d1"
	alone.VHost = "shop"
	alone.Cancellable = true
	shared.Digest = "d2"

	f.write(alone, shared)

	assert.Equal(t, "d1", f.read("alone").Rows[0].Digest)
	assert.Equal(t, "shop", f.read("alone").Rows[0].VHost)
	assert.Empty(t, f.read("shared").Rows[0].Digest)
}

func TestVHostIsDroppedBeforeDigest(t *testing.T) {
	encoded, _ := encode(Row{Digest: "d1", VHost: strings.Repeat("v", maxEncodedBytes)})

	row, _ := decode(encoded)

	assert.Equal(t, Row{Digest: "d1"}, row)
}

func TestDigestIsDroppedBeforeRow(t *testing.T) {
	var row Row
	for _, fits := encode(row); fits; _, fits = encode(row) {
		row.Principal += "p"
	}
	row.Principal = row.Principal[1:]
	row.Digest = strings.Repeat("d", 16)

	_, fits := encode(row)

	assert.True(t, fits)
}
