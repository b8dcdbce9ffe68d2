package proxy

import (
	"bufio"
	"context"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/control"
)

// hubLeases is how many leases the sidecar of a connectedHub can hold.
const hubLeases = 1000

// connectedHub is a hub with one connection, which it has not accepted yet.
type connectedHub struct {
	*hub
	t               *testing.T
	worker, sidecar net.Conn
	logs            *observer.ObservedLogs
	// calls has the lease id of each line "alive", and "gone", "dropped" and "served".
	calls chan string
}

func newConnectedHub(t *testing.T) *connectedHub {
	t.Helper()
	syscall.ForkLock.RLock() // a child of another test would keep the connection open
	defer syscall.ForkLock.RUnlock()
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	require.NoError(t, err)
	open := func(descriptor int) net.Conn {
		file := os.NewFile(uintptr(descriptor), "socket")
		defer file.Close()
		conn, err := net.FileConn(file)
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}

	core, logs := observer.New(zap.WarnLevel)
	h := &connectedHub{t: t, worker: open(pair[0]), sidecar: open(pair[1]), logs: logs, calls: make(chan string, 10)}
	snapshot := func(func(leaseclient.Identity) bool) control.Event { return newEvent(control.EventSnapshot) }
	heard := func(_ context.Context, _ leases.Conn, w workerMessage) *control.Event {
		h.calls <- w.Alive
		return nil
	}
	h.hub = newHub(zap.New(core), hubLeases, snapshot, heard, func(leases.Conn) { h.calls <- "gone" }, func() { h.calls <- "dropped" })
	t.Cleanup(h.close)
	return h
}

func (h *connectedHub) accept() {
	go func() {
		h.serve(h.sidecar, 0, nil)
		h.calls <- "served"
	}()
}

func (h *connectedHub) workerSends(text string) {
	h.t.Helper()
	_, err := io.WriteString(h.worker, text)
	require.NoError(h.t, err)
}

func (h *connectedHub) expect(calls ...string) {
	h.t.Helper()
	for _, want := range calls {
		leasetest.Eventually(h.t, want, func() bool { return len(h.calls) > 0 })
		require.Equal(h.t, want, <-h.calls)
	}
}

func TestMessagesAreHandledAfterWorkerCloses(t *testing.T) {
	for name, end := range map[string]string{"with a newline": "\n", "without one": ""} {
		t.Run(name, func(t *testing.T) {
			h := newConnectedHub(t)
			h.workerSends(`{"alive":"first"}` + "\n" + `{"alive":"last"}` + end)
			require.NoError(t, h.worker.Close())

			h.accept()

			h.expect("first", "last", "gone", "served")
		})
	}
}

func TestClosedConnectionFreesReaderSlotWithoutEvent(t *testing.T) {
	h := newConnectedHub(t)
	h.accept()
	_, err := bufio.NewReader(h.worker).ReadString('\n')
	require.NoError(t, err)

	require.NoError(t, h.worker.Close())

	h.expect("gone", "served")
}

func TestBlockedMessageHandlerIsCancelledAfterWorkerCloses(t *testing.T) {
	h := newConnectedHub(t)
	h.onMessage = func(ctx context.Context, _ leases.Conn, _ workerMessage) *control.Event {
		<-ctx.Done()
		return nil
	}
	h.workerSends(`{"begin":"anew"}` + "\n")
	require.NoError(t, h.worker.Close())

	h.accept()

	h.expect("gone", "served")
}

func TestWorkerThatDoesNotReadStaysConnected(t *testing.T) {
	for name, c := range map[string]struct {
		events int
		end    func(h *connectedHub)
	}{
		"a full socket, until the worker closes":  {eventBacklog / 2, func(h *connectedHub) { _ = h.worker.Close() }},
		"a full backlog, until the sidecar stops": {eventBacklog*2 + eventsPerLease*hubLeases, func(h *connectedHub) { h.close() }},
	} {
		t.Run(name, func(t *testing.T) {
			h := newConnectedHub(t)
			h.writeTimeout = time.Second
			require.NoError(t, h.sidecar.(*net.UnixConn).SetWriteBuffer(1))
			h.accept()
			h.workerSends(`{"alive":"before"}` + "\n")
			h.expect("before")

			for range c.events {
				h.publish(newEvent(control.EventHeartbeat))
			}
			h.expect("dropped")
			_, err := io.ReadAll(h.worker)
			require.NoError(t, err, "the stream of events ends")
			assert.Equal(t, 1, h.logs.FilterMessageSnippet("reading too slowly").Len())

			h.workerSends(`{"alive":"after"}` + "\n")
			h.expect("after")

			c.end(h)
			h.expect("gone", "served")
		})
	}
}

func TestReaderThatKeepsReadingSurvivesABurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		snapshot := func(func(leaseclient.Identity) bool) control.Event { return newEvent(control.EventSnapshot) }
		h := newHub(zap.NewNop(), hubLeases, snapshot, nil, nil, func() { t.Error("a reader was dropped") })
		worker, sidecar := net.Pipe()
		r, _ := h.join(nil)
		go func() {
			defer sidecar.Close()
			h.stream(sidecar, r)
		}()
		remote, leave := h.subscribe(nil)
		defer leave()

		const burst = 4 * hubLeases
		for range burst {
			h.publish(newEvent(control.EventReleased))
		}
		h.close()

		for range 3 {
			time.Sleep(eventWriteTimeout - time.Second)
			_, err := worker.Read(make([]byte, 1))
			require.NoError(t, err)
		}
		lines := bufio.NewScanner(worker)
		for range 1 + burst {
			require.True(t, lines.Scan(), "the socket's stream has ended")
			require.NotNil(t, <-remote, "the API's stream has ended")
		}
	})
}
