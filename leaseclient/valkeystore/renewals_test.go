package valkeystore

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// mustRenew renews a lease several times, because the shared client picks a connection at random.
func mustRenew(t *testing.T, s *Store, l leaseclient.Lease) {
	t.Helper()
	for range 10 {
		_, err := s.Renew(t.Context(), renewRequest(l))
		require.NoError(t, err)
	}
}

func TestRenewalDoesNotWaitForTheSharedConnection(t *testing.T) {
	t.Parallel()
	link := leasetest.NewLink(t, addrOf(t, serverURL(t, "FENCERIDER_TEST_VALKEY_URL")))
	f := newFixture(t, withLongTimeouts, func(o *Options) { o.Dial = link.Dial })
	lease := f.acquireLong(t, testIdentity("a"), "one")

	link.Blackhole()
	defer link.Cut()

	mustRenew(t, f.Store, lease)
}

func TestRenewalInAClusterDoesNotWaitForADedicatedConnection(t *testing.T) {
	t.Parallel()
	_, url := startCluster(t)
	f := &fixture{Store: openStore(t, url)}
	initStore(t, f.Store, 1)
	lease := f.acquireLong(t, testIdentity("a"), "one")

	for range maxDedicated {
		f.dedicated <- struct{}{}
	}

	mustRenew(t, f.Store, lease)
}

func TestRenewalsUseTheSharedConnectionUntilTheirOwnCanBeOpened(t *testing.T) {
	t.Parallel()
	link := leasetest.NewLink(t, addrOf(t, serverURL(t, "FENCERIDER_TEST_VALKEY_URL")))
	var refuses atomic.Bool
	f := newFixture(t, withLongTimeouts, func(o *Options) {
		o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			if refuses.Load() {
				return nil, errors.New("no further connection")
			}
			return link.Dial(ctx, addr)
		}
	})
	lease := f.acquireLong(t, testIdentity("a"), "one")
	for range 100 { // opens every connection of the shared client
		_, err := f.Places(t.Context(), lease.Identity)
		require.NoError(t, err)
	}

	refuses.Store(true)
	mustRenew(t, f.Store, lease)

	refuses.Store(false)
	leasetest.Eventually(t, "renewals have their own connection", func() bool {
		shared := f.client.Load()
		client, _ := shared.renewals.get(f.Store, shared)
		return client != nil
	})
	mustRenew(t, f.Store, lease)
}
