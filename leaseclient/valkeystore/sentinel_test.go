package valkeystore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// replicated is a primary with one replica, and sentinels over them.
type replicated struct {
	servers   []*server
	sentinels []*server
}

// replication is the user that replicas come as, so that they alone can be cut off.
var replication = []string{"--user", "replica", "on", ">secret", "~*", "&*", "+@all", "--masteruser", "replica", "--masterauth", "secret"}

// startReplica starts a replica of a server and waits until it has all.
func startReplica(t *testing.T, primary *server, args ...string) *server {
	t.Helper()
	r := startServer(t, slices.Concat([]string{"--replicaof", "127.0.0.1 " + primary.port}, replication, args)...)
	// After its first synchronization it writes its log anew, and confirms nothing
	// until that is done.
	leasetest.Eventually(t, "the replica is in step", func() bool {
		return r.info(t.Context(), "master_link_status") == "up" && r.info(t.Context(), "aof_rewrite_in_progress") == "0" &&
			r.info(t.Context(), "aof_rewrite_scheduled") == "0"
	})
	return r
}

// startAgain starts a server that was killed as the replica of another.
func startAgain(t *testing.T, n, primary *server) {
	t.Helper()
	args := n.args
	if i := slices.Index(args, "--replicaof"); i >= 0 {
		args = slices.Delete(slices.Clone(args), i, i+2)
	}
	n.args = append(args, "--replicaof", "127.0.0.1 "+primary.port)
	n.start(t)
}

// cutOff waits until the replica has all, and ends its link for good: what the
// primary accepts from now on is on the primary only.
func cutOff(t *testing.T, primary, replica *server) {
	t.Helper()
	leasetest.Eventually(t, "the replica has all", func() bool {
		at := primary.info(t.Context(), "master_repl_offset")
		return at != "" && at == replica.info(t.Context(), "slave_repl_offset")
	})
	primary.do(t, "ACL", "SETUSER", "replica", "off")
	primary.do(t, "CLIENT", "KILL", "TYPE", "replica")
	leasetest.Eventually(t, "the replica is cut off", func() bool { return primary.info(t.Context(), "connected_slaves") == "0" })
}

// newReplicated starts them.
func newReplicated(t *testing.T) *replicated {
	t.Helper()
	r := &replicated{}
	r.servers = append(r.servers, startServer(t, slices.Concat(replication, shippedUser(t))...))
	r.servers = append(r.servers, startReplica(t, r.servers[0], shippedUser(t)...))
	for range 3 {
		r.sentinels = append(r.sentinels, startSentinel(t, r.servers[0], 2))
	}
	r.awaitPrimary(t, 0)
	return r
}

// url is how a store finds the primary.
func (r *replicated) url() string {
	return fmt.Sprintf("valkey://%s?master_set=fence&addr=%s&addr=%s", r.sentinels[0].addr(), r.sentinels[1].addr(), r.sentinels[2].addr())
}

// awaitPrimary waits until a server is the primary, the other its replica, and every sentinel
// knows that and the other sentinels, and is through with its last failover.
func (r *replicated) awaitPrimary(t *testing.T, primary int) {
	t.Helper()
	r.awaitAgreement(t, func(m map[string]string) bool {
		return m["port"] == r.servers[primary].port && m["flags"] == "master" && m["num-other-sentinels"] == "2" && m["num-slaves"] == "1"
	}, primary)
}

// awaitPair waits until one of the servers is the primary and the other its replica, and every
// sentinel knows which. On a busy machine a primary may seem to be gone for a moment, and the
// two change places once more.
func (r *replicated) awaitPair(t *testing.T) {
	t.Helper()
	r.awaitAgreement(t, func(map[string]string) bool { return true }, 0, 1)
}

// awaitAgreement waits until one of the named servers is the primary, the other its replica, and every
// sentinel says so and what else is asked for.
func (r *replicated) awaitAgreement(t *testing.T, ready func(m map[string]string) bool, primaries ...int) {
	t.Helper()
	leasetest.Eventually(t, "servers and sentinels agree", func() bool {
		return slices.ContainsFunc(primaries, func(primary int) bool {
			p, f := r.servers[primary], r.servers[1-primary]
			return p.info(t.Context(), "role") == "master" && f.info(t.Context(), "role") == "slave" && f.info(t.Context(), "master_port") == p.port &&
				f.info(t.Context(), "master_link_status") == "up" && !slices.ContainsFunc(r.sentinels, func(s *server) bool {
				m, err := s.ask(t.Context(), "SENTINEL", "MASTER", "fence").AsStrMap()
				return err != nil || m["port"] != p.port || !ready(m)
			})
		})
	})
}

// awaitFailover waits for the sentinels to have moved the name to a server.
func (r *replicated) awaitFailover(t *testing.T, primary int) {
	t.Helper()
	leasetest.Eventually(t, "the name has moved", func() bool {
		v, err := r.sentinels[0].ask(t.Context(), "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "fence").AsStrSlice()
		return err == nil && len(v) == 2 && v[1] == r.servers[primary].port && r.servers[primary].info(t.Context(), "role") == "master"
	})
}

// contenders take and give back leases of a few locks until they are stopped, and
// judge what they are granted.
type contenders struct {
	mu    sync.Mutex
	last  map[string]uint64
	holds map[string]string
	// leases says which lease every token of a lock was granted with.
	leases map[string]map[uint64]string
	// grants is how many leases were granted in all.
	grants int
	stop   func()
}

// contend starts them.
func contend(t *testing.T, s *Store) *contenders {
	t.Helper()
	c := &contenders{last: make(map[string]uint64), holds: make(map[string]string), leases: make(map[string]map[uint64]string)}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for i := range 4 {
		wg.Go(func() { c.work(ctx, t, s, testIdentity(fmt.Sprint("contended", i%2)), fmt.Sprint("worker", i)) })
	}
	c.stop = sync.OnceFunc(func() { cancel(); wg.Wait() })
	t.Cleanup(c.stop)
	return c
}

// work is one contender. An acquisition whose outcome is unknown is resolved by
// its request id; a lease is held until its release is known.
func (c *contenders) work(ctx context.Context, t *testing.T, s *Store, id leaseclient.Identity, who string) {
	pause := time.NewTicker(5 * time.Millisecond)
	defer pause.Stop()
	wait := func() bool {
		select {
		case <-ctx.Done():
			return false
		case <-pause.C:
			return true
		}
	}
	for wait() {
		r := acquireRequest(id, who)
		// A release can be lost in a failover; then the lease must run out.
		r.TTL = 5 * time.Second
		var a *leaseclient.Acquired
		for {
			var err error
			r.Deadline = soon()
			if a, err = s.Acquire(ctx, r); err == nil || leaseclient.CodeOf(err) == leaseclient.CodeConflict {
				break
			}
			if !wait() {
				return
			}
		}
		if a == nil {
			continue
		}
		key := id.LockKey()
		c.mu.Lock()
		if of := c.leases[key][a.Lease.Token]; of != "" && of != a.Lease.LeaseID {
			t.Errorf("token %d was granted as %s and as %s", a.Lease.Token, of, a.Lease.LeaseID)
		}
		if c.leases[key] == nil {
			c.leases[key] = make(map[uint64]string)
		}
		c.leases[key][a.Lease.Token] = a.Lease.LeaseID
		if a.Replayed && a.Current != leaseclient.StateActive {
			// Granted long ago, to a caller that did not hear of it, and over.
			c.mu.Unlock()
			continue
		}
		c.grants++
		if a.Lease.Token <= c.last[key] {
			t.Errorf("token %d was granted after %d", a.Lease.Token, c.last[key])
		}
		if c.holds[key] != "" {
			t.Errorf("%s was granted what %s holds", who, c.holds[key])
		}
		c.last[key], c.holds[key] = a.Lease.Token, who
		c.mu.Unlock()
		if !wait() {
			return
		}
		q := releaseRequest(a.Lease)
		c.mu.Lock()
		c.holds[key] = ""
		c.mu.Unlock()
		for {
			q.Deadline = soon()
			_, err := s.Release(ctx, q)
			if code := leaseclient.CodeOf(err); err == nil || code == leaseclient.CodeLost || code == leaseclient.CodeConflict {
				break
			}
			if !wait() {
				return
			}
		}
	}
}

// more waits until so many more leases have been granted.
func (c *contenders) more(t *testing.T, n int) {
	t.Helper()
	c.mu.Lock()
	want := c.grants + n
	c.mu.Unlock()
	leasetest.Eventually(t, "leases are granted", func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.grants >= want
	})
}

// confirm repeats a request until its outcome is known, as a caller does.
func confirm(t *testing.T, s *Store, r leaseclient.AcquireRequest) *leaseclient.Acquired {
	t.Helper()
	var a *leaseclient.Acquired
	leasetest.Eventually(t, "the acquisition is confirmed", func() bool {
		var err error
		r.Deadline = soon()
		a, err = s.Acquire(t.Context(), r)
		return err == nil
	})
	return a
}

func TestSentinelFailoverGrantsNothingTwiceAndTokensOnlyGrow(t *testing.T) {
	t.Parallel()
	r := newReplicated(t)
	s := openStore(t, r.url(), asShipped, func(o *Options) { o.CallTimeout = 4 * time.Second }, withRegistry(t))
	initStore(t, s, 4)
	if s.opts.MinReplicas != 1 {
		t.Fatalf("through Sentinel %d replicas are needed", s.opts.MinReplicas)
	}
	everyOperation(t, s, testIdentity("all"), 4)
	f := &fixture{Store: s}
	id := testIdentity("held")
	f.release(t, f.acquire(t, id, "one").Lease)
	// Long enough for both failovers.
	h := acquireRequest(id, "one")
	h.TTL = 290 * time.Second
	held := confirm(t, s, h)
	// Only what is told of this lock counts; the contenders release all the time.
	told := make(chan string, 1)
	ctx, cancel := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	watching.Go(func() {
		_ = s.Watch(ctx, func(n leaseclient.Notice) {
			if n.LockKey == id.LockKey() {
				select {
				case told <- n.LeaseID:
				default:
				}
			}
		})
	})
	t.Cleanup(func() { cancel(); watching.Wait() })
	c := contend(t, s)
	c.more(t, 20)
	check := func(name string) {
		t.Helper()
		leasetest.Eventually(t, name+": the holder renews", func() bool {
			_, err := s.Renew(t.Context(), renewRequest(held.Lease))
			if leaseclient.CodeOf(err) == leaseclient.CodeLost {
				t.Fatalf("%s: the holder has lost its lease", name)
			}
			return err == nil
		})
		_, err := s.Acquire(t.Context(), acquireRequest(id, "two"))
		wantCode(t, err, leaseclient.CodeConflict)
		if again := confirm(t, s, h); again.Lease.Token != held.Lease.Token || again.Lease.LeaseID != held.Lease.LeaseID {
			t.Errorf("%s: the first request now gives %+v", name, again)
		}
	}

	r.sentinels[0].do(t, "SENTINEL", "FAILOVER", "fence")
	r.awaitFailover(t, 1)
	// Sentinel leaves the old primary as it is for some seconds. Who still asks it
	// is granted nothing.
	stale := openStore(t, r.servers[0].url(), func(o *Options) {
		o.Namespace, o.MinReplicas, o.CallTimeout, o.Registry = s.opts.Namespace, 1, time.Second, s.opts.Registry
	})
	if _, err := stale.Acquire(t.Context(), acquireRequest(testIdentity("stale"), "one")); err == nil {
		t.Error("the old primary has granted a lease")
	}
	r.awaitPrimary(t, 1)
	check("after an ordered failover")
	c.more(t, 20)

	// The new primary dies. What is left has no replica, and grants nothing until
	// it has one again.
	r.servers[1].kill()
	r.awaitFailover(t, 0)
	startAgain(t, r.servers[1], r.servers[0])
	r.awaitPair(t)
	check("after the primary died")
	c.more(t, 20)
	c.stop()

	l := held.Lease
	leasetest.Eventually(t, "the watcher stands again", func() bool {
		f.release(t, l)
		l = confirm(t, s, acquireRequest(id, "one")).Lease
		select {
		case <-told:
			return true
		default:
			return false
		}
	})
	if l.Token <= held.Lease.Token {
		t.Errorf("token %d after %d", l.Token, held.Lease.Token)
	}
}

func TestGrantThatNoReplicaHasIsUnknownAndItsTokenIsNeverGrantedToAnother(t *testing.T) {
	t.Parallel()
	r := newReplicated(t)
	s := openStore(t, r.url(), func(o *Options) { o.CallTimeout = time.Second }, withRegistry(t))
	initStore(t, s, 4)
	f := &fixture{Store: s}
	id := testIdentity("a")
	confirmed := confirm(t, s, acquireRequest(id, "one")).Lease
	f.release(t, confirmed)
	cutOff(t, r.servers[0], r.servers[1])
	unconfirmed := acquireRequest(id, "two")
	_, err := s.Acquire(t.Context(), unconfirmed)
	wantCode(t, err, leaseclient.CodeOutcomeUnknown)
	if err == nil || !strings.Contains(errors.Unwrap(err).Error(), "only 0 of 1 required replicas") {
		t.Errorf("the private error is %v", errors.Unwrap(err))
	}
	// Nor does asking again confirm it.
	_, err = s.Acquire(t.Context(), unconfirmed)
	wantCode(t, err, leaseclient.CodeOutcomeUnknown)
	r.servers[0].kill()
	r.awaitFailover(t, 1)
	startAgain(t, r.servers[0], r.servers[1])
	r.awaitPair(t)
	next := acquireRequest(id, "three")
	next.TTL = 5 * time.Minute // a busy machine may take a while to confirm it
	got := confirm(t, s, next)
	if got.Lease.Token <= confirmed.Token {
		t.Errorf("token %d was granted after %d", got.Lease.Token, confirmed.Token)
	}
	// The one that was never confirmed was lost, and somebody else has the lock:
	// its caller is told that, not that it was granted.
	unconfirmed.Deadline = soon()
	_, err = s.Acquire(t.Context(), unconfirmed)
	wantCode(t, err, leaseclient.CodeConflict)
}

func TestWithoutReplicasThatConfirmAFailoverLosesALease(t *testing.T) {
	t.Parallel()
	// What the setting is for: this is what happens without it.
	primary := startServer(t, replication...)
	replica := startReplica(t, primary)
	grant := func(o *Options) { o.Namespace, o.MinReplicas, o.TrustHistory = "fencerider-lost", -1, true }
	s := openStore(t, primary.url(), grant)
	initStore(t, s, 4)
	id := testIdentity("a")
	cutOff(t, primary, replica)
	lost := (&fixture{Store: s}).acquire(t, id, "one").Lease
	primary.kill()
	replica.do(t, "REPLICAOF", "NO", "ONE")
	after := openStore(t, replica.url(), grant)
	if a := (&fixture{Store: after}).acquire(t, id, "two"); a.Lease.Token <= lost.Token {
		t.Errorf("token %d after %d", a.Lease.Token, lost.Token)
	}
}

func TestReplicasThatMustConfirmAreConfigured(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		url       string
		set, want int
	}{
		{"valkey://a:1", 0, 0}, {"valkey://a:1", 2, 2}, {"valkey://a:1", -1, 0},
		{"valkey://a:1?master_set=fence", 0, 1}, {"valkey://a:1?master_set=fence", 2, 2}, {"valkey://a:1?master_set=fence", -1, 0},
		{"valkey://a:1?cluster=true", 0, 0}, {"valkey://a:1?cluster=true", 1, 1},
	} {
		s := openStore(t, tc.url, func(o *Options) { o.MinReplicas = tc.set })
		if s.opts.MinReplicas != tc.want {
			t.Errorf("%s with %d: %d replicas are needed, want %d", tc.url, tc.set, s.opts.MinReplicas, tc.want)
		}
	}
	primary := startServer(t, replication...)
	s := openStore(t, primary.url(), func(o *Options) { o.MinReplicas, o.CallTimeout = 1, 3*time.Second })
	initStore(t, s, 4)
	id := testIdentity("a")
	r := acquireRequest(id, "one")
	_, err := s.Acquire(t.Context(), r)
	wantCode(t, err, leaseclient.CodeOutcomeUnknown)
	startReplica(t, primary)
	// With a replica the same request is confirmed, and so is an invalidation.
	a := confirm(t, s, r)
	if !a.Replayed || a.Lease.Token != 1 {
		t.Errorf("confirmed later: %+v", a)
	}
	_, err = s.Invalidate(t.Context(), invalidateRequest(a.Lease, leaseclient.StateRevoked))
	assert.NoError(t, err, "revoke")
}
