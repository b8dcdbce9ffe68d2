package fencetest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// VirtualStore returns a new namespace on the real scripts, and the link to it. Call it in a bubble
// of virtual time.
func VirtualStore(t *testing.T, clock *leasetest.Clock) (*valkeystore.Store, *leasetest.Link) {
	t.Helper()
	link := leasetest.NewValkey(t).Link(t)
	store, err := valkeystore.Open(valkeystore.Options{URL: "valkey://valkey.invalid:1", Dial: link.Dial, Clock: clock, TrustHistory: true})
	require.NoError(t, err, "open the store")
	t.Cleanup(store.Close)
	_, err = store.Init(t.Context(), valkeystore.InitOptions{Shards: 1})
	require.NoError(t, err, "create the namespace")
	return store, link
}
