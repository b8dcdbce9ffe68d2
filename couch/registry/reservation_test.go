package registry_test

import (
	"fmt"
	"net/http"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

var first, second = leaseclient.Shard{Number: 0, Of: 2}, leaseclient.Shard{Number: 1, Of: 2}

// raise is a reservation of ten more tokens.
func raise(known leaseclient.Reservation) (leaseclient.Reservation, error) {
	known.Ceiling, known.History = known.Ceiling+10, "history"
	return known, nil
}

// storeReservation writes a revision of shard 0 as a replication does.
func (c *fixture) storeReservation(rev, fields string) {
	c.t.Helper()
	body := fmt.Sprintf(`{"new_edits":false,"docs":[{"_id":"ns~reserved:0-of-2","_rev":%q,"shards":2,%s}]}`, rev, fields)
	code, answer := c.do(http.MethodPost, "/_bulk_docs", []byte(body))
	require.Equal(c.t, http.StatusCreated, code, "%s", answer)
}

func TestConcurrentReservationsDoNotOverlapAndAreNotEntries(t *testing.T) {
	c := open(t)
	ceilings, err := c.Ceilings(t.Context())
	require.NoError(t, err)
	assert.Empty(t, ceilings, "without a database")
	require.NoError(t, c.Reserve(t.Context(), second, raise))
	var group sync.WaitGroup
	for range 4 {
		group.Go(func() { assert.NoError(t, c.Reserve(t.Context(), first, raise)) })
	}
	group.Wait()
	ceilings, err = c.Ceilings(t.Context())
	require.NoError(t, err)
	assert.Equal(t, map[leaseclient.Shard]uint64{first: 40, second: 10}, ceilings)
	entries, _, err := c.Page(t.Context(), "", 10)
	require.NoError(t, err)
	assert.Empty(t, entries)
}

func TestConflictingReservationsAreReadAsTheHighestOfEach(t *testing.T) {
	c := open(t)
	require.NoError(t, c.Ready(t.Context()))
	c.storeReservation("1-0000000000000000000000000000000a", `"version":1,"ceiling":30,"floor":10,"voided":10,"history":"a"`)
	c.storeReservation("1-0000000000000000000000000000000b", `"version":1,"ceiling":25,"floor":20,"history":"b"`)
	ceilings, err := c.Ceilings(t.Context())
	require.NoError(t, err)
	assert.Equal(t, map[leaseclient.Shard]uint64{first: 30}, ceilings)
	var seen []leaseclient.Reservation
	require.NoError(t, c.Reserve(t.Context(), first, func(known leaseclient.Reservation) (leaseclient.Reservation, error) {
		seen = append(seen, known)
		return raise(known)
	}))
	assert.Equal(t, leaseclient.Reservation{Ceiling: 30, Floor: 20, Voided: 10, History: "-"}, seen[0])
}

func TestCorruptReservationIsRefused(t *testing.T) {
	for _, fields := range []string{
		`"version":2,"ceiling":10,"history":"a"`, `"version":1,"ceiling":10`, `"version":1,"ceiling":10,"floor":11,"history":"a"`,
		`"version":1,"shard":1,"ceiling":10,"history":"a"`,
	} {
		c := open(t)
		require.NoError(t, c.Ready(t.Context()))
		c.storeReservation("1-0000000000000000000000000000000a", fields)
		assert.ErrorIs(t, c.Reserve(t.Context(), first, raise), registry.ErrCorrupt, fields)
	}
}

func TestReadyReportsADatabaseThatLostAWrite(t *testing.T) {
	c, shrunk := open(t), 0
	r, err := registry.Open(registry.Options{
		Couch: client.New(c.u, client.Options{}), Database: c.db, Namespace: "ns", OnShrunk: func() { shrunk++ },
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = r.Close() })
	for i, writer := range []*registry.Registry{r, c.Registry} {
		require.NoError(t, writer.Reserve(t.Context(), first, raise))
		if writer != r {
			require.NoError(t, r.Ready(t.Context()), "the check that sees the write of another process")
		}
		require.Equal(t, i, shrunk, "losses that were told before the deletion")
		c.do(http.MethodDelete, "", nil)
		// For a moment after a deletion, CouchDB can respond with 500, or describe the deleted database.
		leasetest.Eventually(t, "the registry is ready, and tells of a loss", func() bool { return r.Ready(t.Context()) == nil && shrunk > i })
		require.Equal(t, i+1, shrunk, "losses that were told")
	}
}
