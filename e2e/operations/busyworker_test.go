package operations

import (
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/wire"
)

// singleThreadedConn is the socket of a client that neither sends nor misses heartbeats while it is blocked.
type singleThreadedConn struct {
	net.Conn
	blocked *atomic.Bool
}

func (c singleThreadedConn) Write(p []byte) (int, error) {
	if c.blocked.Load() && string(p) == string(wire.Heartbeat) {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (singleThreadedConn) SetReadDeadline(time.Time) error { return nil }

// blockingChannel opens a channel on a new connection with the shortest heartbeat.
func blockingChannel(s *harness.Sidecar, blocked *atomic.Bool) *amqp091.Channel {
	t := s.World.T
	dial := func(network, address string) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(t.Context(), network, address)
		return singleThreadedConn{conn, blocked}, err
	}
	conn, err := amqp091.DialConfig(harness.WithHost(s.World.AMQP, s.AMQP), amqp091.Config{Heartbeat: time.Second, Dial: dial})
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	return ch
}

// startBlockingJob starts a sidecar, and a worker that blocks its connection in a job of the target x.
func startBlockingJob(t *testing.T, blocked *atomic.Bool, settings ...string) (*harness.Sidecar, *amqp091.Channel, amqp091.Delivery) {
	t.Helper()
	w := harness.NewWorld(t)
	w.WithJobs()
	s := w.Start("plain", append(settings, "FENCERIDER_TTL_DEFAULT=2m")...)
	s.WaitReady()
	harness.PublishJobs(w, w.Queue+"-jobs", "x")
	ch := blockingChannel(s, blocked)
	jobs, err := ch.Consume(w.Queue+"-jobs", "", false, false, false, false, nil)
	require.NoError(t, err)
	return s, ch, harness.ExpectNextJob(w, jobs, 0)
}

func TestJobOutlastsTheHeartbeatsOfItsWorker(t *testing.T) {
	t.Parallel()
	var blocked atomic.Bool
	s, _, job := startBlockingJob(t, &blocked)
	results := blockingChannel(s, &blocked)
	blocked.Store(true)

	// A consumer that falls silent later, and has no job, shows that the heartbeats are overdue.
	idle := blockingChannel(s, &blocked)
	_, err := idle.Consume(s.World.Queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	leasetest.Eventually(t, "the idle consumer loses its connection", idle.IsClosed)
	assert.Contains(t, s.Logs(), "the worker missed its heartbeats")

	answer, err := s.Put("x", `{"target":"x"}`)
	require.NoError(t, err)
	assert.Equal(t, http.StatusCreated, answer.Code)
	require.NoError(t, results.Publish("", s.World.Queue, false, false, amqp091.Publishing{Headers: amqp091.Table{"target": "x"}, Body: []byte("done")}))
	require.NoError(t, job.Ack(false))
	harness.RequireOnlyResult(s.World, "done")
	s.World.WaitForRelease("x")
	assert.Zero(t, s.World.QueueDepth(s.World.Queue+"-jobs"))
}

func TestJobTimeoutClosesTheConnectionOfASilentWorker(t *testing.T) {
	t.Parallel()
	var blocked atomic.Bool
	s, ch, _ := startBlockingJob(t, &blocked, "FENCERIDER_JOB_TIMEOUT=6s")
	blocked.Store(true)

	leasetest.Eventually(t, "the worker loses its connection", ch.IsClosed)

	beforeClose, _, _ := strings.Cut(s.Logs(), "the worker missed its heartbeats")
	assert.Contains(t, beforeClose, "the job exceeded its timeout of 6s")
}
