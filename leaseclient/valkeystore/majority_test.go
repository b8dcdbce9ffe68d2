package valkeystore

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// side is a primary and a sentinel that names it. The sentinel can't reach the replicas, so only
// the test changes their roles.
type side struct{ primary, sentinel *server }

const (
	majorityNamespace = "fencerider-majority"
	majorityMarker    = "{" + majorityNamespace + ":s0}:marker"
)

// newSide starts a primary with the shipped user, and creates the namespace.
func newSide(t *testing.T) side {
	t.Helper()
	primary := startServer(t, slices.Concat(replication, shippedUser(t))...)
	s := side{primary, startSentinel(t, primary, 2)}
	initStore(t, s.open(t), 1)
	return s
}

// open returns a new store that finds the primary through the sentinel.
func (s side) open(t *testing.T, mod ...func(*Options)) *Store {
	t.Helper()
	base := func(o *Options) { o.Namespace, o.TrustHistory = majorityNamespace, true }
	return openStore(t, s.sentinel.url()+"?master_set=fence", append(mod, asShipped, base)...)
}

// addReplica starts a replica that announces an address at which it can't be reached.
func (s side) addReplica(t *testing.T) *server {
	t.Helper()
	link := leasetest.NewLink(t, s.primary.addr())
	link.SetDown(true)
	_, port, err := net.SplitHostPort(link.Addr())
	require.NoError(t, err)
	return startReplica(t, s.primary, append(shippedUser(t), "--replica-announce-port", port)...)
}

// awaitReplicas waits until the primary has exactly n replicas, all of them online.
func (s side) awaitReplicas(t *testing.T, n int) {
	t.Helper()
	leasetest.Eventually(t, fmt.Sprintf("the primary has %d replicas", n), func() bool {
		info, _ := s.primary.ask(t.Context(), "INFO", "replication").ToString()
		return strings.Count(info, "state=") == n && strings.Count(info, "state=online") == n
	})
}

// awaitRecord waits until the primary has recorded how many nodes there are and how many of them
// are in sync.
func (s side) awaitRecord(t *testing.T, nodes, inSync int) {
	t.Helper()
	leasetest.Eventually(t, fmt.Sprintf("%d of %d nodes are recorded", inSync, nodes), func() bool {
		return strings.HasPrefix(s.record(t), fmt.Sprintf("%d %d ", nodes, inSync))
	})
}

// record returns the stored node count.
func (s side) record(t *testing.T) string {
	t.Helper()
	text, _ := s.primary.do(t, "HGET", majorityMarker, "nodes").ToString()
	return text
}

// age makes the last change in the number of nodes older.
func (s side) age(t *testing.T, by time.Duration) {
	t.Helper()
	parts := strings.Fields(s.record(t))
	if len(parts) == 0 {
		return
	}
	since, err := strconv.ParseInt(parts[2], 10, 64)
	require.NoError(t, err)
	s.primary.do(t, "HSET", majorityMarker, "nodes", fmt.Sprint(parts[0], " ", parts[1], " ", since-by.Milliseconds()))
}

// tryPerJob requests a per-job lease.
func tryPerJob(t *testing.T, s *Store, key string) error {
	t.Helper()
	r := acquireRequest(testIdentity(key), "one")
	r.Brief = true
	_, err := s.Acquire(t.Context(), r)
	return err
}

// awaitWork waits until the store grants a per-job lease.
func awaitWork(t *testing.T, s *Store) {
	t.Helper()
	leasetest.Eventually(t, "a lease is granted", func() error { return tryPerJob(t, s, leaseclient.NewID("key")) })
}

// requireNoMajority checks that the store refuses a lease, and that the replicas are the reason.
func requireNoMajority(t *testing.T, s *Store) {
	t.Helper()
	require.Error(t, tryPerJob(t, s, "refused"), "a primary without a majority granted a lease")
	leasetest.Eventually(t, "readiness names the replicas", func() bool { return errors.Is(s.Ready(t.Context()), leaseclient.ErrReplicas) })
	require.Error(t, tryPerJob(t, s, "refused"), "a primary without a majority granted a lease")
}

func TestOnlyAPrimaryWithAMajorityGrantsLeases(t *testing.T) {
	t.Parallel()
	// near and far are the numbers of nodes on the sides of the old and the new primary.
	for _, tc := range []struct{ near, far int }{{2, 1}, {1, 2}, {2, 2}, {2, 3}} {
		t.Run(fmt.Sprintf("%d and %d nodes", tc.near, tc.far), func(t *testing.T) {
			t.Parallel()
			near := newSide(t)
			var replicas []*server
			for range tc.near + tc.far - 1 {
				replicas = append(replicas, near.addReplica(t))
			}
			near.awaitReplicas(t, len(replicas))
			running := near.open(t)
			request := acquireRequest(testIdentity("held"), "one")
			request.TTL = 290 * time.Second
			held := confirm(t, running, request).Lease
			leasetest.Eventually(t, "the first replica has the lease", func() bool {
				return near.primary.info(t.Context(), "master_repl_offset") == replicas[0].info(t.Context(), "slave_repl_offset")
			})

			promoted := replicas[0]
			promoted.do(t, "REPLICAOF", "NO", "ONE")
			for _, r := range replicas[1:tc.far] {
				r.do(t, "REPLICAOF", "127.0.0.1", promoted.port)
			}
			far := side{promoted, startSentinel(t, promoted, 2)}
			near.awaitReplicas(t, tc.near-1)
			far.awaitReplicas(t, tc.far-1)

			for s, majority := range map[*Store]bool{running: tc.near > tc.far, near.open(t): tc.near > tc.far, far.open(t): tc.far > tc.near} {
				if majority {
					awaitWork(t, s)
				} else {
					requireNoMajority(t, s)
				}
			}
			if tc.near > tc.far {
				return
			}

			_, err := running.Begin(t.Context(), beginRequest(held, commit("late")))
			wantCode(t, err, leaseclient.CodeUnavailable)
			hasty := near.open(t, func(o *Options) { o.CallTimeout = time.Second })
			_, err = hasty.Acquire(t.Context(), acquireRequest(testIdentity("durable"), "one"))
			assert.Error(t, err, "a lease that waits for the replicas")
		})
	}
}

func TestNodeCountShrinksOnlyUnderALastingMajority(t *testing.T) {
	t.Parallel()
	s := newSide(t)
	first, second := s.addReplica(t), s.addReplica(t)
	store := s.open(t)
	awaitWork(t, store)
	assert.Empty(t, s.record(t), "three nodes need no record")

	// The store is idle while a fourth node joins.
	third := s.addReplica(t)
	s.awaitRecord(t, 4, 4)

	// Two of four nodes are no majority, however long the others are gone.
	second.kill()
	third.kill()
	s.awaitRecord(t, 4, 2)
	s.age(t, time.Hour)
	requireNoMajority(t, store)
	requireNoMajority(t, s.open(t))
	x, err := store.Examine(t.Context())
	require.NoError(t, err)
	assert.Equal(t, leaseclient.Replicas{InSync: 1, Needed: 2}, x.Replicas)
	awaitWork(t, s.open(t, func(o *Options) { o.MinReplicas = 1 }))

	// A replacement with a new address restores the majority.
	s.addReplica(t)
	s.awaitRecord(t, 4, 3)
	awaitWork(t, store)
	require.NoError(t, s.open(t).Ready(t.Context()))
	s.awaitRecord(t, 4, 3)

	// After a minute there are three nodes, one of which may fail.
	leasetest.Eventually(t, "the fourth node is forgotten", func() bool {
		s.age(t, time.Minute)
		return store.Ready(t.Context()) == nil && s.record(t) == ""
	})
	first.kill()
	s.awaitReplicas(t, 1)
	awaitWork(t, store)
}
