package child

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/control"
)

const (
	// maxLine is the maximum size of one event, in bytes. It is large because a snapshot event can
	// list up to a million leases.
	maxLine = 1 << 30
	// dialEvery is the delay between attempts to connect to the sidecar's event socket.
	dialEvery = 20 * time.Millisecond
	// redialEvery is the longer delay before reconnecting after the sidecar has refused a
	// connection. The sidecar logs every refusal, so faster retries would flood its log.
	redialEvery = 500 * time.Millisecond
	// warnAfter is how long to wait for the sidecar to start before logging a warning. The warning
	// is then repeated at intervals of warnEvery.
	warnAfter = 3 * time.Second
	warnEvery = time.Minute
)

// errConnectionDropped means that the sidecar closed the connection without sending anything. This
// indicates a refusal, because the sidecar sends a snapshot to every client that it accepts.
var errConnectionDropped = errors.New("the sidecar closed the connection without sending an event")

// eventDisconnected is an event that this package generates itself when its connection to a
// separate sidecar process closes.
const eventDisconnected = "away"

// activeLease returns the first active lease in a snapshot event, or nil if there is none.
func activeLease(e control.Event) *api.Lease {
	for _, l := range e.Leases {
		if l.State == leaseclient.StateActive {
			return &l
		}
	}
	return nil
}

// eventImpact classifies what a sidecar event means for the worker's lease.
type eventImpact int

const (
	impactNone eventImpact = iota
	impactLeaseHeld
	impactLeaseLost
	impactDisconnected
	impactShuttingDown
)

// impactOf returns what the event e means for the worker that holds the lease with the given ID.
func impactOf(e control.Event, id string) eventImpact {
	switch mine := e.Lease != nil && e.Lease.LeaseID == id; e.Event {
	case eventDisconnected:
		return impactDisconnected
	case control.EventShuttingDown:
		return impactShuttingDown
	case control.EventRestart:
		return impactLeaseLost
	case control.EventAcquired:
		if mine {
			return impactLeaseHeld
		}
		if e.Configured {
			return impactLeaseLost // A new lease for the fixed key has replaced the worker's lease.
		}
	case control.EventLost:
		// EventLost is also sent when the worker releases the lease itself. Treating that as a loss
		// is fine, because such a worker is about to exit.
		if mine {
			return impactLeaseLost
		}
	case control.EventSnapshot:
		if e.Restart {
			return impactLeaseLost
		}
		for _, l := range e.Leases {
			if l.LeaseID == id {
				return impactLeaseHeld
			}
		}
	}
	return impactNone
}

// stream is a connection to the sidecar's event socket. Its events channel is closed when no more
// events will arrive.
type stream struct {
	events <-chan control.Event
	stop   context.CancelFunc

	mu   sync.Mutex
	conn net.Conn
}

// follow connects to the sidecar's event socket and reads events in the background. If the sidecar
// is a separate process, the stream reconnects after each disconnect until it is closed.
func follow(ctx context.Context, o Options) *stream {
	reading, stop := context.WithCancel(context.WithoutCancel(ctx))
	events := make(chan control.Event, 16)
	s := &stream{events: events, stop: stop}
	go func() {
		defer close(events)
		for s.connectAndRead(reading, o, events) && o.SeparateSidecar {
			s.deliver(reading, events, control.Event{Event: eventDisconnected})
		}
	}()
	return s
}

// connectAndRead dials the event socket until the sidecar accepts the connection, and then reads
// events until the connection closes. While waiting for a separate sidecar process, it periodically
// logs why it can't connect. It returns false if the stream is closed before it can connect.
func (s *stream) connectAndRead(ctx context.Context, o Options, events chan<- control.Event) bool {
	warnAt := time.Now().Add(warnAfter)
	for {
		pause := dialEvery
		conn, err := (&net.Dialer{}).DialContext(ctx, "unix", o.EventsSocket)
		if err == nil {
			if received := s.read(ctx, conn, events); received || !o.SeparateSidecar {
				return true
			}
			pause, err = redialEvery, errConnectionDropped
		}
		if o.SeparateSidecar && ctx.Err() == nil && !time.Now().Before(warnAt) {
			warnAt = time.Now().Add(warnEvery)
			o.Logger.Warn("waiting for the sidecar: "+remedyFor(err), zap.String("socket", o.EventsSocket), zap.Error(err))
		}
		if !retry.Sleep(ctx, pause) {
			return false
		}
	}
}

// remedyFor returns a message that explains why connecting to the event socket failed with err, and
// how to fix it.
func remedyFor(err error) string {
	admit := fmt.Sprintf("start the sidecar with FENCERIDER_WORKER_UID=%d", os.Getuid())
	switch {
	case errors.Is(err, fs.ErrPermission):
		return "this user has no permission to open its event socket; " + admit + ", and use a socket directory that this user can access"
	case errors.Is(err, errConnectionDropped):
		return "it refused the connection (see its log for the reason); if this user is not allowed, " + admit
	case errors.Is(err, fs.ErrNotExist):
		return "its event socket does not exist; start the sidecar, or check " + eventsSocketEnv + " and the volume with the sockets"
	}
	return "its event socket is not accepting connections; check that the sidecar is running"
}

// read forwards events from conn to the events channel until the connection or the stream is
// closed. It reports whether the sidecar sent anything.
func (s *stream) read(ctx context.Context, conn net.Conn, events chan<- control.Event) (received bool) {
	s.mu.Lock()
	s.conn = conn
	s.mu.Unlock()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	defer func() { _ = conn.Close() }()
	lines := bufio.NewScanner(conn)
	lines.Buffer(make([]byte, 0, 4096), maxLine)
	for lines.Scan() {
		received = true
		var e control.Event
		if json.Unmarshal(lines.Bytes(), &e) == nil && !s.deliver(ctx, events, e) {
			break
		}
	}
	return received
}

// deliver sends e on the events channel. It returns false if the stream is closed first.
func (s *stream) deliver(ctx context.Context, events chan<- control.Event, e control.Event) bool {
	select {
	case events <- e:
		return true
	case <-ctx.Done():
		return false
	}
}

// send writes a message to the sidecar. It ignores write errors, because the reading goroutine also
// detects a broken connection.
func (s *stream) send(m control.WorkerMessage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.conn.SetWriteDeadline(time.Now().Add(time.Second))
	_ = json.NewEncoder(s.conn).Encode(m)
}

// close closes the stream and waits for its reading goroutine to exit.
func (s *stream) close() {
	s.stop()
	for range s.events {
		continue
	}
}

// awaitLease waits for the sidecar event that allows a new worker to start, and returns the
// worker's lease. For a queue worker, which starts without a lease, it returns an empty lease.
func (s *stream) awaitLease(ctx context.Context, o Options) (*api.Lease, error) {
	var shown *api.Lease
	asks := o.SeparateSidecar || o.QueueWorker
	for {
		select {
		case e, ok := <-s.events:
			if !ok {
				<-ctx.Done()
				return nil, context.Cause(ctx)
			}
			switch {
			case e.Event == control.EventSnapshot && asks:
				// Announce a new worker. The sidecar replies with the lease as soon as the worker
				// may use it.
				shown = activeLease(e)
				s.send(control.WorkerMessage{Begin: control.BeginAnew})
			case e.Event == control.EventSnapshot && activeLease(e) != nil:
				return activeLease(e), nil
			case e.Event == control.EventAcquired && e.Lease != nil && (e.Configured || !asks):
				return e.Lease, nil
			case e.Event == control.EventRefused && shown != nil:
				// The sidecar has no fixed key for this worker, but it holds a lease that was acquired
				// through the control socket.
				return shown, nil
			case e.Event == control.EventRefused:
				return nil, fmt.Errorf("%w: %s", ErrNoLease, e.Detail)
			case e.Event == control.EventStart:
				s.send(control.WorkerMessage{Restarts: control.RestartsWorker})
				return &api.Lease{}, nil
			case e.Event == control.EventShuttingDown && !o.SeparateSidecar:
				return nil, context.Canceled
			}
		case sig := <-o.Signals:
			if sig == syscall.SIGTERM || sig == syscall.SIGINT {
				return nil, context.Canceled
			}
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}
