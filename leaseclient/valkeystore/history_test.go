package valkeystore

import (
	"errors"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// beginNow accepts a commit, and fails when that takes a pause.
func beginNow(t *testing.T, s *Store, l leaseclient.Lease) error {
	t.Helper()
	r := beginRequest(l, commit(leaseclient.NewID("x")))
	r.Deadline = time.Now().Add(900 * time.Millisecond)
	_, err := s.Begin(t.Context(), r)
	return err
}

// inEachShard holds a lease in each shard of a namespace.
func inEachShard(t *testing.T, s *Store, shards int) []leaseclient.Lease {
	t.Helper()
	f := &fixture{Store: s}
	out := make([]leaseclient.Lease, shards)
	for shard := range shards {
		out[shard] = f.acquireLong(t, inShard(t, shard, shards, "a"), "one")
	}
	return out
}

// TestBackupOfTheLeaseStoreIsNoRestart: a backup, and its end, give the server another
// replication id. It has forgotten nothing, so nothing pauses, and a namespace without a
// registry stays open.
func TestBackupOfTheLeaseStoreIsNoRestart(t *testing.T) {
	t.Parallel()
	n := startServer(t, "--repl-backlog-ttl", "1")
	changes := 0
	s := openStore(t, n.url(), func(o *Options) { o.OnHistoryChange = func(int) { changes++ } })
	initStore(t, s, 4)
	leases := inEachShard(t, s, 4)
	id := n.info(t.Context(), "master_replid")
	works := func(when string) {
		t.Helper()
		now := n.info(t.Context(), "master_replid")
		if now == id {
			t.Fatalf("%s: the server has the same replication id", when)
		}
		id = now
		for shard, l := range leases {
			assert.NoError(t, beginNow(t, s, l), "%s: begin in shard %d", when, shard)
		}
		_, err := s.Acquire(t.Context(), acquireRequest(testIdentity(when), "one"))
		assert.NoError(t, err, "%s: acquire", when)
		states, err := s.Survey(t.Context(), 4)
		for _, st := range states {
			assert.False(t, st.HistoryChanged, "st.HistoryChanged is true: %s: %+v", when, st)
			assert.Equal(t, "ready", st.State, "%s: %+v", when, st)
		}
		if err != nil || changes != 0 {
			t.Fatalf("%s: told of %d restarts, %v", when, changes, err)
		}
	}
	cli(t, "-p", n.port, "--rdb", filepath.Join(t.TempDir(), "backup.rdb"))
	works("backup")
	// The last replica has been gone for as long as the server waits for it.
	leasetest.Eventually(t, "the server takes another id", func() bool { return n.info(t.Context(), "master_replid") != id })
	works("backlog")
	// A restart is still one.
	n.kill()
	n.start(t)
	leasetest.Eventually(t, "nothing is granted without a registry", func() bool {
		_, err := s.Acquire(t.Context(), acquireRequest(testIdentity("restart"), "one"))
		return err != nil && n.info(t.Context(), "loading") == "0" && changes == 1
	})
}

// TestPauseAfterARestartIsCountedFromTheRestart: whoever comes late does not wait, in
// whatever shard.
func TestPauseAfterARestartIsCountedFromTheRestart(t *testing.T) {
	t.Parallel()
	n := startServer(t)
	const bound = 3 * time.Second
	s := openStore(t, n.url(), func(o *Options) { o.Bound, o.TrustHistory = bound, true })
	initStore(t, s, 4)
	leases := inEachShard(t, s, 4)
	n.kill()
	n.start(t)
	leasetest.Eventually(t, "nothing begins at once", func() bool {
		err := beginNow(t, s, leases[0])
		if err == nil {
			t.Fatal("it began at once")
		}
		return leaseclient.CodeOf(err) == leaseclient.CodeDeadlineExceeded
	})
	leasetest.Eventually(t, "the pause is over", func() bool {
		up, err := strconv.Atoi(n.info(t.Context(), "uptime_in_seconds"))
		return err == nil && time.Duration(up)*time.Second > bound+time.Second
	})
	for shard, l := range leases {
		assert.NoError(t, beginNow(t, s, l), "begin in shard %d after the pause", shard)
	}
}

// TestPauseAfterAFailoverIsOneForAllShards: the promoted server has run for long, so its
// start says nothing.
func TestPauseAfterAFailoverIsOneForAllShards(t *testing.T) {
	t.Parallel()
	old := startServer(t)
	next := startServer(t, "--replicaof", "127.0.0.1 "+old.port)
	const bound = 2 * time.Second
	before := openStore(t, old.url(), func(o *Options) { o.Bound, o.TrustHistory = bound, true })
	initStore(t, before, 4)
	leases := inEachShard(t, before, 4)
	leasetest.Eventually(t, "the replica is in step and has run for longer than the pause", func() bool {
		up, err := strconv.Atoi(next.info(t.Context(), "uptime_in_seconds"))
		return err == nil && time.Duration(up)*time.Second > bound+2*time.Second &&
			next.info(t.Context(), "slave_repl_offset") == old.info(t.Context(), "master_repl_offset")
	})
	old.kill()
	promoted := time.Now()
	next.do(t, "REPLICAOF", "NO", "ONE")
	var discoveries atomic.Int32
	s := openStore(t, next.url(), withLongTimeouts, func(o *Options) {
		o.Namespace, o.Bound, o.TrustHistory = before.opts.Namespace, bound, true
		o.OnHistoryChange = func(int) { discoveries.Add(1) }
	})
	f := &fixture{Store: s}
	pauseStarts := func() (starts []leaseclient.StoreTime) {
		states, err := s.Survey(t.Context(), 4)
		require.NoError(t, err)
		for _, st := range states {
			starts = append(starts, st.Changed)
		}
		return starts
	}
	f.begin(t, leases[0], "first")
	assert.Greater(t, time.Since(promoted), bound-10*time.Millisecond, "the time until the first commit")
	starts := pauseStarts()
	for _, l := range leases {
		f.begin(t, l, "later")
	}
	assert.Equal(t, starts, pauseStarts(), "the first commit of a shard starts no pause of its own")
	assert.EqualValues(t, 1, discoveries.Load(), "no later call finds the failover in another shard")
}

func TestPauseIsLongerWhereReplicasCount(t *testing.T) {
	t.Parallel()
	for replicas, want := range []time.Duration{5 * time.Second, 8 * time.Second} {
		s := &Store{opts: Options{Bound: 5 * time.Second, MinReplicas: replicas}}
		if got := s.quietPeriod(); got != want {
			t.Errorf("with %d replicas the pause is %v, want %v", replicas, got, want)
		}
	}
}

// anotherHistory makes the markers look as if the server had had another replication id when they
// were written. The store keeps its layout, so only its scripts can notice. The argument replaces
// further words of the field "server": 0 is the run id, 3 the number of bytes received as a replica.
func (f *fixture) anotherHistory(t *testing.T, change map[int]string) {
	t.Helper()
	for shard := range 4 {
		server := strings.Fields(f.hash(t, f.keys.marker(shard))["server"])
		server[1] = earlierID
		for i, word := range change {
			server[i] = word
		}
		f.raw(t, "HSET", f.keys.marker(shard), "history", earlierID, "trusted", earlierID, "server", strings.Join(server, " "))
	}
}

// earlierID is a run id or replication id that the server does not have.
const earlierID = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"

// TestScriptsThatGrantNoticeAnotherHistory: without a registry, a server that may have forgotten
// grants nothing. Its leases are still renewed.
func TestScriptsThatGrantNoticeAnotherHistory(t *testing.T) {
	t.Parallel()
	ownServer(t) // another history makes the server rewrite its files
	s := newStarIntelFixture(t, func(o *Options) { o.Bound = time.Millisecond })
	l := s.acquire(t, testIdentity(uniqueKey()), "one").Lease
	acquire := func() error {
		_, err := s.Acquire(t.Context(), acquireRequest(testIdentity(uniqueKey()), "one"))
		return err
	}
	begin := func() error {
		_, err := s.Begin(t.Context(), beginRequest(l, commit("1")))
		return err
	}
	adopt := func() error {
		_, err := s.Adopt(t.Context(), envelope(s.granted(t, testIdentity(uniqueKey()), time.Minute)))
		return err
	}
	restarted := map[int]string{0: earlierID}
	for name, tc := range map[string]struct {
		change map[int]string
		run    func() error
		want   leaseclient.Code
	}{
		"acquire after a backup":    {nil, acquire, ""},
		"acquire after a restart":   {restarted, acquire, leaseclient.CodeUnavailable},
		"begin after a restart":     {restarted, begin, leaseclient.CodeUnavailable},
		"adopt after a restart":     {restarted, adopt, leaseclient.CodeUnavailable},
		"acquire after replication": {map[int]string{3: "7"}, acquire, leaseclient.CodeUnavailable},
	} {
		s.anotherHistory(t, tc.change)
		err := tc.run()
		assert.Equal(t, tc.want, leaseclient.CodeOf(err), "%s: %v", name, err)
		for shard := range 4 {
			if kept := s.hash(t, s.keys.marker(shard))["history"] == earlierID; kept != (tc.want == "") {
				t.Errorf("%s: shard %d has kept its history: %v", name, shard, kept)
			}
		}
		// The renewal also makes the store read its layout before the next case.
		_, err = s.Renew(t.Context(), renewRequest(l))
		assert.NoError(t, err, "%s: renew", name)
	}
}

func TestRegistryIsAskedAgainUnderAnotherHistory(t *testing.T) {
	t.Parallel()
	ownServer(t) // another history makes the server rewrite its files
	registrations := 0
	registry := &fixedRegistry{meanwhile: func() { registrations++ }}
	f, id := newFixture(t, func(o *Options) { o.Registry, o.Bound = registry, time.Millisecond }), testIdentity("a")
	f.anotherHistory(t, nil)
	l := f.acquire(t, id, "one").Lease
	f.begin(t, l, "before")
	f.anotherHistory(t, map[int]string{0: earlierID})
	f.begin(t, l, "after")
	if registrations != 2 {
		t.Errorf("the lease was registered %d times under two histories", registrations)
	}
	f.release(t, l)
	registry.known = leaseclient.Registered{Identity: id, Token: 7}
	if _, err := f.Acquire(t.Context(), acquireRequest(id, "two")); !errors.Is(err, ErrForgotten) {
		t.Errorf("a counter that was proved under the earlier history: %v", err)
	}
}
