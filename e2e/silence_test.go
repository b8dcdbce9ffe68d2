package e2e

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestWorkerKeepsItsConnectionWhileItsDocumentWaitsForALease(t *testing.T) {
	t.Parallel()
	const heartbeat = 3 * time.Second
	w := harness.NewWorld(t)
	file := filepath.Join(t.TempDir(), "policy.yaml")
	rules := `{version: 2, couch: {rules: [{database: "*", identity: {target_id: x}, acquire: on_write}]}}`
	require.NoError(t, os.WriteFile(file, []byte(rules), 0o600))
	holder := w.Holding("plain", "x")
	s := w.Start("plain", "FENCERIDER_POLICY_FILE="+file, "FENCERIDER_LEND_WAIT=30s", "FENCERIDER_WRITE_TIMEOUT=2m")
	s.Ready()
	link, address := leasetest.NewLink(t, s.AMQP), w.WorkerAMQP()
	conn, err := amqp091.DialConfig(harness.Through(address, link.Addr()), amqp091.Config{Heartbeat: heartbeat})
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })

	endSilence := link.HoldRequests()
	written := harness.Meanwhile(t, func() int { answer, _ := s.Put("x", `{}`); return answer.Code })
	<-time.After(4 * heartbeat) // the worker's only thread waits for the document
	holder.Stop()
	status := written()
	endSilence()

	assert.Equal(t, http.StatusCreated, status)
	assert.NotContains(t, s.Logs(), "missed its heartbeats")
	_, err = conn.Channel()
	assert.NoError(t, err)
}
