package rabbit

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSilentWorkerHasThreeHeartbeatIntervals(t *testing.T) {
	t.Parallel()
	const heartbeat = 4
	s := newScripted(t, script{heartbeat: heartbeat})
	worker, broker := s.start()
	broker.keepsAlive(&s.group)

	lastFrame := time.Now()
	worker.put(openFrame(1))
	require.NoError(t, worker.SetReadDeadline(lastFrame.Add(time.Minute)))
	_, err := io.Copy(io.Discard, worker.r)

	require.NoError(t, err, "the sidecar closes the connection")
	assert.GreaterOrEqual(t, time.Since(lastFrame), 3*heartbeat*time.Second)
}
