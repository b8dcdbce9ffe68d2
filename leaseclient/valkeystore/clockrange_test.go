package valkeystore

import (
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// clockFixture is a namespace without a registry, on a server of the test's own.
type clockFixture struct {
	*registryFixture
	// restart begins a new history with the same data.
	restart func()
}

func newClockFixture(t *testing.T, init InitOptions, mod ...func(*Options)) clockFixture {
	t.Helper()
	n := startServer(t)
	ownServers.Store(t.Name(), n.url())
	t.Cleanup(func() { ownServers.Delete(t.Name()) })
	r := &registryFixture{}
	r.fixture = rawFixture(t, append(mod, r.collectAlerts, func(o *Options) { o.TrustHistory = true })...)
	_, err := r.Init(t.Context(), init)
	require.NoError(t, err)
	return clockFixture{r, func() { newHistory(t, n) }}
}

// newHistory makes a server a replica for a moment. Its clients stay connected.
func newHistory(t *testing.T, n *server) {
	t.Helper()
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { _ = silent.Close() }()
	host, port, _ := net.SplitHostPort(silent.Addr().String())
	n.do(t, "REPLICAOF", host, port)
	n.do(t, "REPLICAOF", "NO", "ONE")
}

// newClient opens another client of the namespace.
func (c clockFixture) newClient(t *testing.T, mod ...func(*Options)) *registryFixture {
	t.Helper()
	r := &registryFixture{}
	same := func(o *Options) { o.Namespace, o.TrustHistory = c.ns, true }
	r.fixture = rawFixture(t, append([]func(*Options){same, r.collectAlerts}, mod...)...)
	return r
}

func microseconds() uint64 { return uint64(time.Now().UnixMilli()) * tokensPerMilli }

func TestAllShardsContinueAboveTheClockAfterARestart(t *testing.T) {
	t.Parallel()
	const shards = 4
	c := newClockFixture(t, InitOptions{Shards: shards})
	require.EqualValues(t, 1, c.runOneJob(t, "x").Token)

	clock := microseconds()
	c.restart()
	assert.Greater(t, c.runOneJob(t, "x").Token, clock)

	// Earlier releases take their next token from the floor.
	leasetest.Eventually(t, "the idle shards have a floor, too", func() bool {
		for shard := range shards {
			v := replyReader{left: strings.Fields(c.hash(t, c.keys.marker(shard))["tokens"])}
			if ceiling, floor := v.unsigned(), v.unsigned(); floor < clock || ceiling < clock {
				return false
			}
		}
		return true
	})
	assert.Empty(t, c.alertTexts(AlertClock))
}

func TestTokensStayLowWhereTheClockGivesNoRange(t *testing.T) {
	t.Parallel()
	for name, open := range map[string]func(t *testing.T) clockFixture{
		"format 2": func(t *testing.T) clockFixture { return newClockFixture(t, InitOptions{Shards: 1, Format: 2}) },
		"a volatile server": func(t *testing.T) clockFixture {
			return newClockFixture(t, InitOptions{Shards: 1}, func(o *Options) { o.AllowVolatile = true })
		},
		"beside a store with StarIntel's prefix": func(t *testing.T) clockFixture {
			c := newClockFixture(t, InitOptions{Shards: 4})
			c.newClient(t, func(o *Options) { o.StarIntelPrefix = leasetest.StarIntelPrefix }).runOneJob(t, "shared")
			return c
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := open(t)
			before := c.runOneJob(t, "x").Token
			c.restart()
			assert.Equal(t, before+1, c.runOneJob(t, "x").Token)
		})
	}
}

func TestClockHealsAStoreThatRollsBackWithoutARestart(t *testing.T) {
	t.Parallel()
	c := newClockFixture(t, InitOptions{Shards: 1})
	c.runOneJob(t, "x")
	restore := c.backup(t)
	lost := c.runOneJob(t, "x")

	restore()
	healed := c.runOneJob(t, "x")
	assert.Greater(t, healed.Token, lost.Token)
	assert.Contains(t, c.alertTexts(AlertHealed), "lost track of fencing tokens")
	assert.Equal(t, healed.Token+1, c.runOneJob(t, "x").Token, "the floor rises once")
}

func TestClockReplacesTheDeletedCounterOfAJob(t *testing.T) {
	t.Parallel()
	c := newClockFixture(t, InitOptions{Shards: 1})
	before := c.runOneJob(t, "x")

	c.raw(t, "DEL", c.keyOf("fence", "x"), c.keyOf("brief", "x"))
	assert.Greater(t, c.runOneJob(t, "x").Token, before.Token)
}

func TestRevokedLeaseStaysInvalidForEveryNotifiedProcess(t *testing.T) {
	t.Parallel()
	holder := newClockFixture(t, InitOptions{Shards: 1})
	operator, notices := holder.newClient(t), watch(t, holder.Store)
	lease := holder.acquireLong(t, testIdentity("x"), "a")
	restore := holder.backup(t)
	_, err := operator.Invalidate(t.Context(), invalidateRequest(lease, leaseclient.StateRevoked))
	require.NoError(t, err)
	require.True(t, next(t, notices).Forced)

	restore()
	holder.restart()
	wantCode(t, holder.write(t, lease), leaseclient.CodeLost)
	wantCode(t, operator.write(t, lease), leaseclient.CodeLost)
}

func TestReleasedLeaseStaysInvalidForANotifiedAdopter(t *testing.T) {
	t.Parallel()
	holder := newClockFixture(t, InitOptions{Shards: 1})
	notified, inspecting, refused := holder.newClient(t), holder.newClient(t), holder.newClient(t)
	adopters, notices := []*registryFixture{notified, inspecting, refused}, watch(t, notified.Store)
	released, active := holder.acquireLong(t, testIdentity("x"), "a"), holder.acquireLong(t, testIdentity("y"), "a")
	for _, adopter := range adopters {
		for _, l := range []leaseclient.Lease{released, active} {
			_, err := adopter.Adopt(t.Context(), adoptRequest(l))
			require.NoError(t, err)
		}
	}
	restore := holder.backup(t)

	holder.release(t, released)
	require.Equal(t, released.LeaseID, next(t, notices).LeaseID)
	_, err := inspecting.Inspect(t.Context(), leaseclient.InspectRequest{LeaseID: released.LeaseID, Deadline: soon()})
	require.NoError(t, err)
	wantCode(t, refused.write(t, released), leaseclient.CodeLost)

	restore()
	holder.restart()
	for _, adopter := range adopters {
		wantCode(t, adopter.write(t, released), leaseclient.CodeLost)
		assert.NoError(t, adopter.write(t, active), "a write under a lease that nobody has ended or renewed")
	}
}

func TestRevokedLeaseStaysInvalidAfterARefusedRenewal(t *testing.T) {
	t.Parallel()
	holder := newClockFixture(t, InitOptions{Shards: 1})
	revoked, active := holder.acquireLong(t, testIdentity("x"), "a"), holder.acquireLong(t, testIdentity("y"), "a")
	mistyped := active
	mistyped.InstanceID = "another"
	restore := holder.backup(t)

	_, err := holder.newClient(t).Invalidate(t.Context(), invalidateRequest(revoked, leaseclient.StateRevoked))
	require.NoError(t, err)
	wantCode(t, holder.renewal(t, revoked), leaseclient.CodeLost)
	wantCode(t, holder.renewal(t, mistyped), leaseclient.CodeLost)

	restore()
	holder.restart()
	wantCode(t, holder.write(t, revoked), leaseclient.CodeLost)
	assert.NoError(t, holder.write(t, active))
}

// This is an exception of docs/known-limits.md.
func TestTrustedStoreRevivesALeaseForAHolderThatHasMissedItsEnd(t *testing.T) {
	t.Parallel()
	holder := newClockFixture(t, InitOptions{Shards: 1})
	l := holder.acquireLong(t, testIdentity("x"), "a")
	restore := holder.backup(t)
	_, err := holder.newClient(t).Invalidate(t.Context(), invalidateRequest(l, leaseclient.StateRevoked))
	require.NoError(t, err)

	restore()
	holder.restart()
	assert.NoError(t, holder.renewal(t, l))
	assert.NoError(t, holder.write(t, l))
}

func TestRegistryTakesOverFromTheClock(t *testing.T) {
	t.Parallel()
	c := newClockFixture(t, InitOptions{Shards: 1})
	c.restart()
	c.runOneJob(t, "x")
	restore := c.backup(t)
	before := c.runOneJob(t, "x")

	restore()
	c.restart()
	registered := c.newClient(t, withRegistry(t))
	require.NoError(t, registered.CheckReservations(t.Context()))
	after := registered.runOneJob(t, "x")
	assert.Greater(t, after.Token, before.Token)
	assert.Empty(t, registered.alertTexts(AlertRegistryLost))
	assert.Equal(t, after.Token+1, c.runOneJob(t, "x").Token, "a client that has no registry yet")
}

func TestLastEpochContinuesWithoutTheClock(t *testing.T) {
	t.Parallel()
	c := newClockFixture(t, InitOptions{Shards: 1, Epoch: leaseclient.MaxEpoch})
	before := c.runOneJob(t, "x")

	c.restart()
	assert.Greater(t, c.runOneJob(t, "x").Token, before.Token)
	assert.Contains(t, c.alertTexts(AlertClock), "behind the clock-based fencing tokens")
}

func TestShardRestartNotifiesASurvivingSubscription(t *testing.T) {
	t.Parallel()
	c := newClockFixture(t, InitOptions{Shards: 1})
	notices := watch(t, c.Store)

	c.restart()
	require.NoError(t, c.newClient(t).Ready(t.Context()))
	assert.Equal(t, []leaseclient.Notice{{Gap: true}}, c.receivedNotices(t, notices))
}

func TestRecoveryIntoTheNextEpochStaysAboveTokensFromTheClock(t *testing.T) {
	t.Parallel()
	c := newClockFixture(t, InitOptions{Shards: 1})
	c.restart()
	c.runOneJob(t, "x")
	restore := c.backup(t)
	lost := c.runOneJob(t, "x")

	restore()
	waits := c.newClient(t, func(o *Options) { o.TrustHistory = false })
	r, err := waits.StartRecovery(t.Context(), 1, 0)
	require.NoError(t, err)
	require.NoError(t, r.Finish(t.Context(), 1))
	assert.Greater(t, waits.runOneJob(t, "x").Token, lost.Token)
}

func TestFastPathServesTokensFromTheClock(t *testing.T) {
	t.Parallel()
	r := newRecorder(t)
	options := r.opts
	options.Registry, options.TrustHistory = nil, true
	store, err := Open(options)
	require.NoError(t, err)
	t.Cleanup(store.Close)
	r.Store = store
	r.usualJob(t, "known", false)
	r.localPair(t, "known-local")

	recorded := map[string]map[string]scriptCase{
		"a job of a known target": r.usualJob(t, "known", true), "a job of a new target": r.usualJob(t, "new", false),
		"a known local lease": r.localPair(t, "known-local"), "a new local lease": r.localPair(t, "new-local"),
	}
	r.raw(t, append([]string{"DEL"}, r.keyNames(t)...)...) // each call brings its own state
	for name, calls := range recorded {
		for call, c := range calls {
			out := r.run(t, c)
			assert.True(t, out.Served, "%s: %s", name, call)
			assert.False(t, out.Differ, "%s: %s: %+v", name, call, out)
		}
	}
}
