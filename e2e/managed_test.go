package e2e

import (
	"net/http"
	"net/url"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestManagedStoreKeepsTheGuaranteesUnderFailovers has a primary and a replica without an append-only file behind one address.
func TestManagedStoreKeepsTheGuaranteesUnderFailovers(t *testing.T) {
	t.Parallel()
	first := harness.NewManagedNode(t)
	second := first.AddReplica(t)
	endpoint := leasetest.NewLink(t, first.Addr)
	failOverTo := func(n harness.ManagedNode) (replica harness.ManagedNode) {
		n.Do("REPLICAOF", "NO", "ONE")
		endpoint.Redirect(n.Addr)
		endpoint.Cut()
		return n.AddReplica(t)
	}
	w := harness.NewWorldOn(t, &url.URL{Scheme: "valkey", Host: endpoint.Addr()}, first.URL(),
		"FENCERIDER_VALKEY_DURABILITY=replicas", "FENCERIDER_TTL_DEFAULT=2m")
	w.WithPolicy("delivery.yaml")
	by, _ := harness.Doctor(w, nil)
	harness.AssertFinding(t, by, "lease store: namespace "+w.Namespace, "ok", "", "")
	harness.AssertFinding(t, by, "lease store: restart", "ok", "has no append-only file", "")
	s, stale := w.Start("guarded"), w.Start("guarded", "FENCERIDER_VALKEY_URL="+first.URL().String())
	s.WaitReady()
	stale.WaitReady()
	var token uint64
	finishQueued := func(when string) {
		ch, jobs := harness.StartConsumer(s, w.Queue, 1)
		d := harness.AwaitJob(w, jobs)
		harness.WaitUntilCounterIncrements(t, s, harness.DecodeJob(t, d))
		require.NoError(t, d.Ack(false))
		w.WaitForRelease("x")
		require.NoError(t, ch.Close())
		require.Greater(t, w.DocumentToken("x"), token, "the token %s", when)
		token = w.DocumentToken("x")
	}
	work := func(when string) {
		harness.PublishJobs(w, w.Queue, "x")
		finishQueued(when)
	}
	work("at first")

	// The replica lacks a whole job and the lease of another. The old primary lives on, and a sidecar stays with it.
	first.AwaitCopy(t, second)
	resume := first.Replication.HoldReplies()
	work("while the replica is behind")
	harness.PublishJobs(w, w.Queue, "x")
	_, staleJobs := harness.StartConsumer(stale, w.Queue, 1)
	staleJob := harness.DecodeJob(t, harness.AwaitJob(w, staleJobs))
	harness.WaitUntilCounterIncrements(t, stale, staleJob)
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
	second.AwaitCopy(t, third)
	work("after a restart from the snapshot")
	assert.NotContains(t, s.Logs(), `"alert":"forgotten"`)

	second.Kill()
	failOverTo(harness.NewManagedNode(t))
	harness.WaitForAlert(s, "forgotten")
	requireNamespaceClosed(s, "x")
	harness.RunRecover(w)
	s.WaitReady()
	work("after a failover to an empty node")
	assertCounter(w, 7)
}
