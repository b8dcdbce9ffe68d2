package harness

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// ManagedNode is a server as a provider runs it. Its replica reaches it through a link.
type ManagedNode struct {
	*DedicatedStore
	Replication *leasetest.Link
}

// NewManagedNode starts a Valkey without an append-only file, and without the commands that providers disable.
func NewManagedNode(t *testing.T) ManagedNode {
	t.Helper()
	args := []string{"--appendonly", "no", "--repl-diskless-sync-delay", "0"}
	for _, command := range []string{"CONFIG", "WAITAOF", "BGREWRITEAOF", "ACL"} {
		args = append(args, "--rename-command", command, "")
	}
	own := NewStore(t, args...)
	return ManagedNode{own, leasetest.NewLink(t, own.Addr)}
}

// AddReplica starts a replica of the node, and waits until it is in step.
func (n ManagedNode) AddReplica(t *testing.T) ManagedNode {
	t.Helper()
	replica := NewManagedNode(t)
	host, port, err := net.SplitHostPort(n.Replication.Addr())
	require.NoError(t, err)
	replica.Do("REPLICAOF", host, port)
	n.AwaitCopy(t, replica)
	return replica
}

// AwaitCopy waits until a replica has all that the node has.
func (n ManagedNode) AwaitCopy(t *testing.T, replica ManagedNode) {
	t.Helper()
	n.Do("INCR", "copied")
	want, err := n.DoString("GET", "copied")
	require.NoError(t, err)
	leasetest.Eventually(t, "the replica has all", func() bool {
		has, _ := replica.DoString("GET", "copied")
		return has == want
	})
}
