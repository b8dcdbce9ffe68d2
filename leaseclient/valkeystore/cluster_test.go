package valkeystore

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// cluster is three primaries without replicas.
type cluster struct {
	nodes []*server
	ids   []string
}

// newCluster starts one. A node that is down takes only its own slots with it.
func newCluster(t *testing.T) *cluster {
	t.Helper()
	c := &cluster{}
	var addrs []string
	for range 3 {
		n := startServer(t, append([]string{
			"--cluster-enabled", "yes", "--cluster-config-file", "nodes.conf", "--cluster-node-timeout", "2000",
			"--cluster-port", freePort(t), "--cluster-require-full-coverage", "no",
		}, shippedUser(t)...)...)
		id, err := n.do(t, "CLUSTER", "MYID").ToString()
		require.NoError(t, err)
		c.nodes, c.ids = append(c.nodes, n), append(c.ids, id)
		addrs = append(addrs, n.addr())
	}
	cli(t, append(append([]string{"--cluster", "create"}, addrs...), "--cluster-yes")...)
	c.awaitAgreement(t)
	return c
}

// awaitAgreement waits until all nodes say that the cluster is whole.
func (c *cluster) awaitAgreement(t *testing.T) {
	t.Helper()
	for _, n := range c.nodes {
		leasetest.Eventually(t, "the cluster agrees", func() bool {
			text, err := n.ask(t.Context(), "CLUSTER", "INFO").ToString()
			return err == nil && strings.Contains(text, "cluster_state:ok") && strings.Contains(text, "cluster_slots_ok:16384") &&
				strings.Contains(text, "cluster_known_nodes:3")
		})
	}
}

// owner returns the place of the node that has a slot, as the first node that
// runs sees it.
func (c *cluster) owner(t *testing.T, slot int64) int {
	t.Helper()
	for _, n := range c.nodes {
		if n.cmd == nil {
			continue
		}
		ranges, err := n.do(t, "CLUSTER", "SLOTS").ToArray()
		require.NoError(t, err)
		for _, r := range ranges {
			v, err := r.ToArray()
			require.NoError(t, err)
			from, _ := v[0].AsInt64()
			to, _ := v[1].AsInt64()
			if slot < from || slot > to {
				continue
			}
			node, _ := v[2].ToArray()
			port, _ := node[1].AsInt64()
			for i, n := range c.nodes {
				if n.port == strconv.FormatInt(port, 10) {
					return i
				}
			}
		}
	}
	t.Fatalf("nobody has slot %d", slot)
	return -1
}

// slotOf returns the slot of a shard.
func (c *cluster) slotOf(t *testing.T, s *Store, shard int) int64 {
	t.Helper()
	for _, n := range c.nodes {
		if n.cmd != nil {
			slot, err := n.do(t, "CLUSTER", "KEYSLOT", s.keys.marker(shard)).AsInt64()
			require.NoError(t, err)
			return slot
		}
	}
	t.Fatal("no node runs")
	return -1
}

// open opens a store whose shards are spread over all nodes, and returns
// the node of each shard.
func (c *cluster) open(t *testing.T, shards int) (s *Store, where []int) {
	t.Helper()
	for {
		s = openStore(t, c.nodes[0].url()+"?cluster=true", asShipped, withRegistry(t))
		where = nil
		counts := make([]int, 3)
		for shard := range shards {
			i := c.owner(t, c.slotOf(t, s, shard))
			where = append(where, i)
			counts[i]++
		}
		if counts[0] > 0 && counts[1] > 0 && counts[2] > 0 {
			break
		}
	}
	initStore(t, s, shards)
	return s, where
}

func TestClusterServesEveryOperationOnEveryNode(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	const shards = 6
	s, where := c.open(t, shards)
	for shard := range shards {
		everyOperation(t, s, inShard(t, shard, shards, "all"), shards)
	}
	// Several addresses say that it is a cluster, too.
	several := openStore(t, c.nodes[0].url()+"?addr="+c.nodes[1].addr()+"&addr="+c.nodes[2].addr(), asShipped, func(o *Options) { o.Namespace, o.Registry = s.opts.Namespace, s.opts.Registry })
	everyOperation(t, several, inShard(t, 1, shards, "several"), shards)

	// A listing goes over the shards of all nodes, page by page.
	f := &fixture{Store: s}
	want := make(map[string]bool)
	for shard := range shards {
		want[f.acquire(t, inShard(t, shard, shards, "listed"), "lister").Lease.LeaseID] = true
	}
	leases, pages := f.collect(t, leaseclient.ListRequest{By: leaseclient.ListByOwner, TenantID: "tenant-main", ProgramID: "program-a", PrincipalID: "prn_lister", Limit: 2})
	for _, l := range leases {
		delete(want, l.LeaseID)
	}
	if len(want) > 0 || len(leases) != shards || pages < 3 {
		t.Errorf("%d pages of %d leases miss %v", pages, len(leases), want)
	}

	// A notice reaches a watcher whatever the node of the lock, and whatever that
	// of the watcher.
	watchers := []<-chan leaseclient.Notice{watch(t, s), watch(t, several)}
	for shard := range shards {
		id := inShard(t, shard, shards, "watched")
		l := f.acquire(t, id, "one").Lease
		f.release(t, l)
		for i, notices := range watchers {
			n := next(t, notices)
			for n.LockKey != l.LockKey {
				// Told before anybody watched, and long on its way from node to node.
				n = next(t, notices)
			}
			if n.LeaseID != l.LeaseID {
				t.Errorf("watcher %d, shard %d on node %d: notice %+v", i, shard, where[shard], n)
			}
		}
	}

	// One node that would lose data at its next start decides the examination.
	c.nodes[1].do(t, "ACL", "SETUSER", "default", "-xadd")
	x, err := s.Examine(t.Context())
	require.NoError(t, err)
	assert.Equal(t, leaseclient.ReplayPartial, x.Replay)

	for i, limit := range []string{"1gb", "100mb", "1gb"} {
		c.nodes[i].do(t, "CONFIG", "SET", "maxmemory", limit)
	}
	for range 10 { // the nodes are asked in random order
		memory, err := s.Memory(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 100<<20, memory.Limit, "the limit of the fullest node")
	}
}

func TestClusterNodeThatIsDownTakesOnlyItsShardsWithIt(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	const shards = 6
	s, where := c.open(t, shards)
	f := &fixture{Store: s}
	held := make([]leaseclient.Lease, shards)
	for shard := range shards {
		held[shard] = f.acquire(t, inShard(t, shard, shards, "a"), "one").Lease
	}
	// The node that goes has the first shard, whose marker is read first.
	down := where[0]
	// The client is old enough to be replaced, and the only node of its URL is the one that goes.
	ageClient(s)
	s.clientOption.InitAddress = []string{c.nodes[down].addr()}
	// However slow the machine is, the cluster does not give the node up. If it did, the outcome of each call would be unknown.
	for _, n := range c.nodes {
		n.do(t, "CONFIG", "SET", "cluster-node-timeout", "600000")
	}
	c.nodes[down].kill()
	c.nodes[down].cmd = nil
	fresh := openStore(t, "valkey://"+c.nodes[(down+1)%3].addr()+"?cluster=true", asShipped, func(o *Options) { o.Namespace, o.Registry = s.opts.Namespace, s.opts.Registry })
	for _, s := range []*Store{s, fresh} {
		leasetest.Eventually(t, "it is ready without the node", func() error { return s.Ready(t.Context()) })
		for shard := range shards {
			id := inShard(t, shard, shards, fmt.Sprintf("b%p", s))
			if where[shard] == down {
				// What was on a connection when it broke may have run; from then
				// on nothing can.
				leasetest.Eventually(t, "its shards are out of reach", func() bool {
					_, acquire := s.Acquire(t.Context(), acquireRequest(id, "one"))
					_, renew := s.Renew(t.Context(), renewRequest(held[shard]))
					for _, err := range []error{acquire, renew} {
						if code := leaseclient.CodeOf(err); code != leaseclient.CodeUnavailable && code != leaseclient.CodeOutcomeUnknown {
							t.Fatalf("from a node that is down: %v", err)
						}
					}
					return leaseclient.CodeOf(acquire) == leaseclient.CodeUnavailable && leaseclient.CodeOf(renew) == leaseclient.CodeUnavailable
				})
				continue
			}
			leasetest.Eventually(t, "the other nodes serve", func() bool {
				_, err := s.Acquire(t.Context(), acquireRequest(id, "one"))
				return err == nil || leaseclient.CodeOf(err) == leaseclient.CodeConflict
			})
			_, err := s.Renew(t.Context(), renewRequest(held[shard]))
			assert.NoError(t, err, "renew on a node that runs")
		}
		// A listing that would miss rows is none.
		_, err := s.List(t.Context(), leaseclient.ListRequest{By: leaseclient.ListByProgram, TenantID: "tenant-main", ProgramID: "program-a", Deadline: soon()})
		wantCode(t, err, leaseclient.CodeUnavailable)
	}
	c.nodes[down].start(t)
	c.awaitAgreement(t)
	for shard, l := range held {
		if where[shard] != down {
			continue
		}
		var next *leaseclient.Acquired
		leasetest.Eventually(t, "the node is back", func() error {
			_, err := s.Renew(t.Context(), renewRequest(l))
			return err
		})
		_, err := s.Acquire(t.Context(), acquireRequest(l.Identity, "two"))
		wantCode(t, err, leaseclient.CodeConflict)
		f.release(t, l)
		if next, err = s.Acquire(t.Context(), acquireRequest(l.Identity, "two")); err != nil || next.Lease.Token <= l.Token {
			t.Errorf("after the restart: %+v %v", next, err)
		}
	}
}

func TestClusterSlotThatMigratesIsNeverGrantedTwice(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	const shards = 6
	s, where := c.open(t, shards)
	f := &fixture{Store: s}
	for i, firstKey := range []string{"marker", "lease", "fence", "logq"} {
		shard := 1 + i
		slot := c.slotOf(t, s, shard)
		id := inShard(t, shard, shards, "migrating")
		l := f.acquire(t, id, "one").Lease
		f.begin(t, l, "before")
		from, to := where[shard], (where[shard]+1)%3
		c.nodes[to].do(t, "CLUSTER", "SETSLOT", fmt.Sprint(slot), "IMPORTING", c.ids[from])
		c.nodes[from].do(t, "CLUSTER", "SETSLOT", fmt.Sprint(slot), "MIGRATING", c.ids[to])
		keys, err := c.nodes[from].do(t, "CLUSTER", "GETKEYSINSLOT", fmt.Sprint(slot), "1000").AsStrSlice()
		if err != nil || len(keys) < 8 {
			t.Fatalf("keys %v %v", keys, err)
		}
		// The order in which keys go over is nobody's to choose.
		for j, k := range keys {
			if strings.HasSuffix(k, ":"+firstKey) || strings.Contains(k, ":"+firstKey+":") {
				keys[0], keys[j] = keys[j], keys[0]
			}
		}
		accepted := []string{"commit_before"}
		other := inShard(t, shard, shards, "other")
		try := func(moved int) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			for _, s := range []*Store{s, openStore(t, c.nodes[to].url()+"?cluster=true", asShipped, func(o *Options) { o.Namespace, o.Registry = s.opts.Namespace, s.opts.Registry })} {
				if a, err := s.Acquire(ctx, acquireRequest(id, "two")); err == nil {
					t.Fatalf("%s first, %d keys moved: granted to another as %+v", firstKey, moved, a)
				}
				if _, err := s.Renew(ctx, renewRequest(l)); leaseclient.CodeOf(err) == leaseclient.CodeLost {
					t.Errorf("%s first, %d keys moved: the holder hears that it has lost its lease", firstKey, moved)
				}
				if _, err := s.Inspect(ctx, leaseclient.InspectRequest{Identity: id, Deadline: soon()}); leaseclient.CodeOf(err) == leaseclient.CodeNotFound {
					t.Errorf("%s first, %d keys moved: the lease is not found", firstKey, moved)
				}
				cm := commit(fmt.Sprint(firstKey, moved, len(accepted)))
				if _, err := s.Begin(ctx, beginRequest(l, cm)); err == nil {
					accepted = append(accepted, cm.ID)
				}
				cl, err := s.Claim(ctx, leaseclient.ClaimRequest{LockKey: l.LockKey, Mode: leaseclient.ClaimBefore, Claimer: settler, Token: l.Token + 1, Deadline: soon()})
				if err == nil && cl.Settled {
					t.Errorf("%s first, %d keys moved: the log is said to be settled", firstKey, moved)
				}
				// A lock of the slot that nobody has had.
				if a, err := s.Acquire(ctx, acquireRequest(other, "one")); err == nil && a.Lease.Token > 1 {
					t.Errorf("token %d", a.Lease.Token)
				}
			}
		}
		try(0)
		for j, k := range keys {
			c.nodes[from].do(t, "MIGRATE", "127.0.0.1", c.nodes[to].port, "", "0", "5000", "KEYS", k)
			if j < 2 || j == len(keys)/2 || j == len(keys)-1 {
				try(j + 1)
			}
		}
		for _, n := range []int{to, from, 3 - to - from} {
			c.nodes[n].do(t, "CLUSTER", "SETSLOT", fmt.Sprint(slot), "NODE", c.ids[to])
		}
		leasetest.Eventually(t, "the slot is served where it is now", func() bool {
			_, err := s.Renew(t.Context(), renewRequest(l))
			if leaseclient.CodeOf(err) == leaseclient.CodeLost {
				t.Fatal("the lease got lost on the way")
			}
			return err == nil
		})
		_, err = s.Acquire(t.Context(), acquireRequest(id, "two"))
		wantCode(t, err, leaseclient.CodeConflict)
		got, err := c.nodes[to].do(t, "ZRANGE", fmt.Sprintf("{%s:s%d}:logq:%s", s.opts.Namespace, shard, digestText(l.LockKey)), "0", "-1").AsStrSlice()
		if err != nil || strings.Join(got, " ") != strings.Join(accepted, " ") {
			t.Errorf("%s first: the log holds %v %v, accepted was %v", firstKey, got, err, accepted)
		}
		for _, cid := range accepted {
			f.end(t, l, "", leaseclient.OutcomeConfirmed, strings.TrimPrefix(cid, "commit_"))
		}
		f.release(t, l)
		if a := f.acquire(t, id, "two"); a.Lease.Token <= l.Token {
			t.Errorf("%s first: token %d after %d", firstKey, a.Lease.Token, l.Token)
		}
	}
}
