package valkeystore

import (
	"path/filepath"
	"strconv"
	"testing"
	"time"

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
		out[shard] = f.acquire(t, inShard(t, shard, shards, "a"), "one").Lease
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
			if err := beginNow(t, s, l); err != nil {
				t.Errorf("%s: begin in shard %d: %v", when, shard, err)
			}
		}
		if _, err := s.Acquire(t.Context(), acquireRequest(testIdentity(when), "one")); err != nil {
			t.Errorf("%s: acquire: %v", when, err)
		}
		states, err := s.Survey(t.Context(), 4)
		for _, st := range states {
			if st.HistoryChanged || st.State != "ready" {
				t.Errorf("%s: %+v", when, st)
			}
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
		if err := beginNow(t, s, l); err != nil {
			t.Errorf("begin in shard %d after the pause: %v", shard, err)
		}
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
	next.do(t, "REPLICAOF", "NO", "ONE")
	s := openStore(t, next.url(), func(o *Options) { o.Namespace, o.Bound, o.TrustHistory = before.opts.Namespace, bound, true })
	wantCode(t, beginNow(t, s, leases[0]), leaseclient.CodeDeadlineExceeded)
	r := beginRequest(leases[0], commit("later"))
	if _, err := s.Begin(t.Context(), r); err != nil {
		t.Fatal(err)
	}
	for shard, l := range leases {
		if err := beginNow(t, s, l); err != nil {
			t.Errorf("begin in shard %d after the pause: %v", shard, err)
		}
	}
}

func TestPauseIsLongerWhereReplicasCount(t *testing.T) {
	t.Parallel()
	for replicas, want := range []time.Duration{5 * time.Second, 8 * time.Second} {
		s := &Store{opts: Options{Bound: 5 * time.Second, MinReplicas: replicas}}
		if got := s.quiet(); got != want {
			t.Errorf("with %d replicas the pause is %v, want %v", replicas, got, want)
		}
	}
}
