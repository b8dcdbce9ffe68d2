package operations

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// TestSidecarCutOffFromStoreBlocksNoOtherSidecar: a sidecar loses its way to the lease store
// before the store has heard that a message is through. The worker's connection to RabbitMQ
// lives on. The successor must publish all the same.
func TestSidecarCutOffFromStoreBlocksNoOtherSidecar(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	l, store := harness.Link(t, w.Valkey)
	a := w.StartWithLease("guarded", "target", "FENCERIDER_VALKEY_URL="+store, "FENCERIDER_LEASE_ON_LOSS=stay")
	old := a.Worker()
	l.DropRequests("confirmed")
	d, err := old.Channel.PublishWithDeferredConfirmWithContext(t.Context(), "", w.Queue, false, false, harness.IdempotentMessage("first"))
	require.NoError(t, err)
	if !harness.WaitForSignal(d.Done()) || !d.Acked() {
		t.Fatal("the message is not confirmed")
	}
	if !harness.WaitForSignal(l.DroppedRequests()) {
		t.Fatal("the sidecar has not told the store that the message is through")
	}
	l.SetDown(true)
	cut := time.Now()
	b := w.StartWithLease("guarded", "target")
	b.Worker().MustPublish("second")
	t.Logf("the successor has published after %v", time.Since(cut))
	if old.Conn.IsClosed() {
		t.Error("the old worker has lost its connection")
	}
	l.SetDown(false)
	assert.Empty(t, harness.FencingViolations(w.DrainQueue(), "second", false))
}
