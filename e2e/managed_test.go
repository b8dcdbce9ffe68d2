package e2e

import (
	"net"
	"net/http"
	"net/url"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// managedNode is a server as a provider runs it. Its replica reaches it through a link.
type managedNode struct {
	*harness.DedicatedStore
	replication *leasetest.Link
}

func newManagedNode(t *testing.T) managedNode {
	t.Helper()
	args := []string{"--appendonly", "no", "--repl-diskless-sync-delay", "0"}
	for _, command := range []string{"CONFIG", "WAITAOF", "BGREWRITEAOF", "ACL"} {
		args = append(args, "--rename-command", command, "")
	}
	own := harness.NewStore(t, args...)
	return managedNode{own, leasetest.NewLink(t, own.Addr)}
}

// addReplica starts a replica of the node, and waits until it is in step.
func (n managedNode) addReplica(t *testing.T) managedNode {
	t.Helper()
	replica := newManagedNode(t)
	host, port, err := net.SplitHostPort(n.replication.Addr())
	require.NoError(t, err)
	replica.Do("REPLICAOF", host, port)
	n.awaitCopy(t, replica)
	return replica
}

// awaitCopy waits until a replica has all that the node has.
func (n managedNode) awaitCopy(t *testing.T, replica managedNode) {
	t.Helper()
	n.Do("INCR", "copied")
	want, err := n.DoString("GET", "copied")
	require.NoError(t, err)
	leasetest.Eventually(t, "the replica has all", func() bool {
		has, _ := replica.DoString("GET", "copied")
		return has == want
	})
}

// TestManagedStoreKeepsTheGuaranteesUnderFailovers has a primary and a replica without an append-only file behind one address.
func TestManagedStoreKeepsTheGuaranteesUnderFailovers(t *testing.T) {
	t.Parallel()
	first := newManagedNode(t)
	second := first.addReplica(t)
	endpoint := leasetest.NewLink(t, first.Addr)
	failOverTo := func(n managedNode) (replica managedNode) {
		n.Do("REPLICAOF", "NO", "ONE")
		endpoint.Redirect(n.Addr)
		endpoint.Cut()
		return n.addReplica(t)
	}
	w := harness.NewWorldOn(t, &url.URL{Scheme: "valkey", Host: endpoint.Addr()}, first.URL(),
		"FENCERIDER_VALKEY_DURABILITY=replicas", "FENCERIDER_TTL_DEFAULT=2m")
	w.WithPolicy("delivery.yaml")
	by, _ := doctor(w, nil)
	assertFinding(t, by, "lease store: namespace "+w.Namespace, "ok", "", "")
	assertFinding(t, by, "lease store: restart", "ok", "has no append-only file", "")
	s, stale := w.Start("guarded"), w.Start("guarded", "FENCERIDER_VALKEY_URL="+first.URL().String())
	s.WaitReady()
	stale.WaitReady()
	var token uint64
	finishQueued := func(when string) {
		ch, jobs := startConsumer(s, w.Queue, 1)
		d := awaitJob(w, jobs)
		waitUntilCounterIncrements(t, s, decodeJob(t, d))
		require.NoError(t, d.Ack(false))
		w.WaitForRelease("x")
		require.NoError(t, ch.Close())
		require.Greater(t, w.DocumentToken("x"), token, "the token %s", when)
		token = w.DocumentToken("x")
	}
	work := func(when string) {
		publishJobs(w, w.Queue, "x")
		finishQueued(when)
	}
	work("at first")

	// The replica lacks a whole job and the lease of another. The old primary lives on, and a sidecar stays with it.
	first.awaitCopy(t, second)
	resume := first.replication.HoldReplies()
	work("while the replica is behind")
	publishJobs(w, w.Queue, "x")
	_, staleJobs := startConsumer(stale, w.Queue, 1)
	staleJob := decodeJob(t, awaitJob(w, staleJobs))
	waitUntilCounterIncrements(t, stale, staleJob)
	token = w.DocumentToken("x")
	third := failOverTo(second)
	resume()
	work("after a failover that has lost leases")
	late, err := stale.Put("late", `{"target":"x"}`)
	require.NoError(t, err)
	assert.Equal(t, http.StatusServiceUnavailable, late.Code, "a write on the old primary: %+v", late)
	w.Direct(http.MethodGet, "/late", "", http.StatusNotFound)
	assertCounter(w, 4)

	second.Do("SAVE")
	stale.SignalAndWait(syscall.SIGKILL)
	finishQueued("of the job that the old primary had granted")
	second.Restart()
	second.awaitCopy(t, third)
	work("after a restart from the snapshot")
	assert.NotContains(t, s.Logs(), `"alert":"forgotten"`)

	second.Kill()
	failOverTo(newManagedNode(t))
	waitForAlert(s, "forgotten")
	requireNamespaceClosed(s, "x")
	runRecover(w)
	s.WaitReady()
	work("after a failover to an empty node")
	assertCounter(w, 7)
}
