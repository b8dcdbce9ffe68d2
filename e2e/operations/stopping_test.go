package operations

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestExecForwardsWhatItsWorkerHasWrittenBeforeItsExit(t *testing.T) {
	t.Parallel()
	const messages, bytesEach = 3000, 200
	w := harness.NewWorld(t)
	exit := filepath.Join(t.TempDir(), "exit")
	store, through := harness.Link(t, w.Valkey)
	s, out := w.StartExec("t", `echo up; until [ -e `+exit+` ]; do sleep 0.05; done`, nil,
		"FENCERIDER_VALKEY_URL="+through, "FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_WRITE_TIMEOUT=1m",
		"FENCERIDER_DRAIN_TIMEOUT=1m", "FENCERIDER_SHUTDOWN_TIMEOUT=2m")
	s.WaitForOutput(out, "up")
	ch, err := s.Worker().Conn.Channel()
	require.NoError(t, err)

	// With a distant store, the worker writes much faster than the sidecar reads.
	store.Throttle(1<<30, 50*time.Millisecond)
	for range messages {
		require.NoError(t, ch.Publish("", w.Queue, false, false, amqp091.Publishing{Body: make([]byte, bytesEach)}))
	}
	require.NoError(t, os.WriteFile(exit, nil, 0o600))

	assert.Zero(t, s.WaitExitCode())
	assert.Equal(t, messages, w.QueueDepth(w.Queue))
}

func TestWriteOfAClientThatClosesItsSendingSideIsStored(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("plain", "t")
	conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", s.Couch)
	require.NoError(t, err)
	defer func() { _ = conn.Close() }()
	require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))

	_, err = fmt.Fprintf(conn, "PUT /%s/doc HTTP/1.1\r\nHost: couch\r\nAuthorization: %s\r\nContent-Length: 2\r\n\r\n{}", w.DB, w.BasicAuthHeader())
	require.NoError(t, err)
	require.NoError(t, conn.(*net.TCPConn).CloseWrite())
	response, err := io.ReadAll(conn)

	require.NoError(t, err)
	assert.Regexp(t, `^HTTP/1.1 201 `, string(response))
	w.Direct(http.MethodGet, "/doc", "", http.StatusOK)
}
