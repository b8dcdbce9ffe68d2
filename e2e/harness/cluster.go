package harness

import (
	"net"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// DedicatedCluster is a Valkey Cluster that only one test uses.
type DedicatedCluster []*DedicatedStore

// NewCluster starts a Valkey Cluster of three primaries and no replicas. args are extra
// command-line arguments for every node.
func NewCluster(t testing.TB, args ...string) (nodes DedicatedCluster) {
	t.Helper()
	const size, slots = 3, 16384
	for i := range size {
		_, bus, _ := net.SplitHostPort(FreeAddr(t))
		n := NewStore(t, append([]string{"--cluster-enabled", "yes", "--cluster-port", bus}, args...)...)
		n.Do("CLUSTER", "ADDSLOTSRANGE", strconv.Itoa(i*slots/size), strconv.Itoa((i+1)*slots/size-1))
		for _, other := range nodes {
			other.Do("CLUSTER", "MEET", n.URL().Hostname(), n.URL().Port(), bus)
		}
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		leasetest.EventuallyIn(t, time.Minute, "the cluster is whole", func() bool {
			info, _ := n.DoString("CLUSTER", "INFO")
			return strings.Contains(info, "cluster_state:ok")
		})
	}
	return nodes
}

// URL returns the cluster's URL.
func (c DedicatedCluster) URL() *url.URL {
	u := c[0].URL()
	u.RawQuery = "cluster=true"
	return u
}

// World creates a test fixture that uses the cluster as its lease store.
func (c DedicatedCluster) World() *World {
	c[0].T.Helper()
	return NewWorldOn(c[0].T, c.URL(), c.URL())
}

func isCluster(store *url.URL) bool { return store.Query().Get("cluster") == "true" }

// shards returns the number of shards in the world's namespace. On a Valkey Cluster the namespace
// needs many shards to spread the load over the nodes.
func (w *World) shards() int {
	if isCluster(w.Valkey) {
		return 64
	}
	return 2
}
