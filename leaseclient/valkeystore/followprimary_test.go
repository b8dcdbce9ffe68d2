package valkeystore

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestClientLeavesAReplacedPrimaryThatStillResponds(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		// Either the store or the server can demand a replica.
		ofStore     int
		ofServer    string
		byReadiness bool
	}{
		"scripts refuse":     {1, "0", false},
		"the server refuses": {0, "1", false},
		"nothing is refused": {0, "0", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			old, next, address := startNamedPrimary(t)
			old.do(t, "CONFIG", "SET", "repl-diskless-sync-delay", "0")
			s := openStore(t, "valkey://"+address.Addr(), func(o *Options) { o.TrustHistory, o.MinReplicas = true, tc.ofStore })
			initStore(t, s, 1)
			awaitSync(t, old, next)
			first := s.client.Load()
			first.since -= followEvery
			// Calls must not open new connections, which would reach the new primary by chance.
			leasetest.Eventually(t, "a lease is acquired", func() error {
				return errorOf(s.Acquire(t.Context(), acquireRequest(testIdentity(leaseclient.NewID("a")), "one")))
			})

			next.do(t, "REPLICAOF", "NO", "ONE")
			old.do(t, "CONFIG", "SET", "min-replicas-to-write", tc.ofServer)
			address.Redirect(next.addr())

			leasetest.Eventually(t, "the store has left the old primary", func() bool {
				if tc.byReadiness {
					_ = s.Ready(t.Context())
				} else {
					_, _ = s.Acquire(t.Context(), acquireRequest(testIdentity(leaseclient.NewID("a")), "one"))
				}
				return s.client.Load() != first
			})
			require.Equal(t, next.info(t.Context(), "run_id"), *s.client.Load().server.Load())
		})
	}
}

func TestClientStaysUnlessItsNameLeadsToAnotherPrimary(t *testing.T) {
	t.Parallel()
	for name, volatile := range map[string]bool{"durable": false, "volatile": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			primary, replica, address := startNamedPrimary(t)
			s := openStore(t, "valkey://"+address.Addr(), func(o *Options) { o.AllowVolatile = volatile })
			initStore(t, s, 1)
			first := s.client.Load()

			for _, server := range []string{primary.addr(), replica.addr(), "127.0.0.1:" + freePort(t)} {
				address.Redirect(server)
				s.replaceIfMoved(first)
				require.Same(t, first, s.client.Load(), server)
			}

			replica.do(t, "REPLICAOF", "NO", "ONE")
			address.Redirect(replica.addr())
			s.replaceIfMoved(first)
			require.NotSame(t, first, s.client.Load())
		})
	}
}
