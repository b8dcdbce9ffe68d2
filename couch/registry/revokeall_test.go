package registry_test

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestRevokeAllRaisesEntriesAndLeavesCorruptOnes(t *testing.T) {
	t.Parallel()
	c := open(t)
	fresh, wrote, ahead := identity(t, "fresh"), identity(t, "wrote"), identity(t, "ahead")
	corrupt, unreadable := identity(t, "corrupt"), identity(t, "unreadable")
	require.NoError(t, c.Register(t.Context(), wrote, 6, "lease_6", "request"))
	require.NoError(t, c.Revoke(t.Context(), ahead, 9))
	c.do(http.MethodPut, path(corrupt), []byte(`{"version":7}`))
	c.do(http.MethodPut, path(unreadable), []byte(`{"version":"x"}`))

	revoked, err := c.RevokeAll(t.Context(), map[leaseclient.Identity]uint64{fresh: 5, wrote: 5, ahead: 5, corrupt: 5, unreadable: 5})
	require.NoError(t, err)

	assert.ElementsMatch(t, []leaseclient.Identity{fresh, wrote, ahead}, revoked)
	for _, want := range []leaseclient.Registered{
		{Identity: fresh, RevokedThrough: 5},
		{Identity: wrote, RevokedThrough: 5, Token: 6, LeaseID: "lease_6", Requests: []string{"request"}},
		{Identity: ahead, RevokedThrough: 9},
	} {
		got, err := c.Lookup(t.Context(), want.Identity)
		require.NoError(t, err)
		assert.Equal(t, want, got)
	}
	assert.EqualValues(t, 7, c.stored(corrupt)["version"])
	assert.Equal(t, "x", c.stored(unreadable)["version"])
}
