package valkeystore

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// managed are the settings of a rented server.
var managed = []string{
	"--appendonly", "no", "--rename-command", "CONFIG", "", "--rename-command", "WAITAOF", "", "--rename-command", "BGREWRITEAOF", "",
}

func replicasOnly(o *Options) { o.ReplicasOnly = true }

func TestReplicasOnlyRefusesWhatWouldNotBeSafe(t *testing.T) {
	t.Parallel()
	n := startServer(t, slices.Concat(managed, replication)...)
	_, err := Open(Options{URL: n.url(), ReplicasOnly: true, TrustHistory: true})
	require.ErrorContains(t, err, "needs the registry")
	noReplica := Options{URL: n.url(), Namespace: "fencerider", ReplicasOnly: true, MinReplicas: -1}
	withRegistry(t)(&noReplica)
	_, err = Open(noReplica)
	require.ErrorContains(t, err, "needs at least one replica")

	_, err = openStore(t, n.url(), withRegistry(t)).Init(t.Context(), InitOptions{})
	require.ErrorIs(t, err, ErrVolatile, "without the choice")
	for cause, settings := range map[error][]string{
		ErrVolatile:           {"--maxmemory-policy", "volatile-lru"},
		leaseclient.ErrNoWait: {"--rename-command", "WAIT", ""},
	} {
		s := openStore(t, startServer(t, slices.Concat(managed, settings)...).url(), replicasOnly, withRegistry(t))
		require.ErrorIs(t, s.Ready(t.Context()), cause)
	}

	s := openStore(t, n.url(), replicasOnly, withRegistry(t), func(o *Options) { o.CallTimeout = time.Minute })
	_, err = s.Init(t.Context(), InitOptions{Format: 2})
	wantCode(t, err, leaseclient.CodeInvalid)
	old := openStore(t, n.url(), func(o *Options) { o.Namespace, o.AllowVolatile = s.opts.Namespace, true })
	_, err = old.Init(t.Context(), InitOptions{Shards: 1, Format: 2})
	require.NoError(t, err)
	require.ErrorIs(t, s.Ready(t.Context()), leaseclient.ErrNeedsUpgrade)
	_, err = s.Acquire(t.Context(), acquireRequest(testIdentity("a"), "one"))
	require.ErrorIs(t, err, leaseclient.ErrNeedsUpgrade)
	_, err = s.Upgrade(t.Context(), false)
	require.NoError(t, err)

	require.ErrorIs(t, s.Ready(t.Context()), leaseclient.ErrReplicas)
	// A grant waits for the replicas several times, each for most of a call's time. All of that fits into the request's.
	hasty := openStore(t, n.url(), func(o *Options) { *o = s.opts; o.CallTimeout = 500 * time.Millisecond })
	leasetest.Eventually(t, "an acquisition fails for want of a replica", func() bool {
		request := acquireRequest(testIdentity(leaseclient.NewID("a")), "one")
		request.Deadline = time.Now().Add(10 * time.Second)
		_, err := hasty.Acquire(t.Context(), request)
		require.Error(t, err, "a grant that no replica has")
		return strings.Contains(privateText(err), "wait for replicas: only 0 of 1")
	})
	startReplica(t, n, managed...)
	leasetest.Eventually(t, "the store is ready", func() error { return s.Ready(t.Context()) })
	(&fixture{Store: s}).acquire(t, testIdentity("b"), "one")
	x, err := s.Examine(t.Context())
	require.NoError(t, err)
	assert.Equal(t, leaseclient.ReplayNone, x.Replay)
}
