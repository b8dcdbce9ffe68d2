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
	// maxLine bounds one event. A snapshot has up to a million leases.
	maxLine = 1 << 30
	// dialEvery is the pause between two attempts to connect to the event socket.
	dialEvery = 20 * time.Millisecond
	// redialEvery is the pause after the sidecar has turned a connection away, since it logs each of them.
	redialEvery = 500 * time.Millisecond
	// warnAfter is how long a sidecar may take to start before the wait for it is logged. The line repeats after warnEvery.
	warnAfter = 3 * time.Second
	warnEvery = time.Minute
)

// errConnectionDropped means that the sidecar has not sent the snapshot, which every accepted reader gets.
var errConnectionDropped = errors.New("the sidecar closed the connection without an event")

// eventDisconnected is a synthetic event: the connection to a separate sidecar has closed.
const eventDisconnected = "away"

// activeLease returns the active lease of a snapshot, or nil.
func activeLease(e control.Event) *api.Lease {
	for _, l := range e.Leases {
		if l.State == leaseclient.StateActive {
			return &l
		}
	}
	return nil
}

// eventImpact is the effect of an event on the worker's lease.
type eventImpact int

const (
	impactNone eventImpact = iota
	impactLeaseHeld
	impactLeaseLost
	impactDisconnected
	impactShuttingDown
)

// impactOf returns the meaning of an event for one lease.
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
			return impactLeaseLost // there is another one in its place
		}
	case control.EventLost:
		// This includes a lease that the worker has released itself. Such a worker is about to exit.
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

// stream is the sidecar's stream of events. The channel is closed when the stream ends.
type stream struct {
	events <-chan control.Event
	stop   context.CancelFunc

	mu   sync.Mutex
	conn net.Conn
}

// follow connects to the event socket and reads from it. If the sidecar is a separate process, the stream reconnects until it
// is closed.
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

// connectAndRead retries until the sidecar accepts a connection, and reads that connection to its end. It logs why it has to wait
// for a separate sidecar. It returns false if the stream is closed.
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

// remedyFor says why the event socket cannot be used, and what helps.
func remedyFor(err error) string {
	admit := fmt.Sprintf("start the sidecar with FENCERIDER_WORKER_UID=%d", os.Getuid())
	switch {
	case errors.Is(err, fs.ErrPermission):
		return "this user may not open its event socket; " + admit + ", in a directory that this user may enter"
	case errors.Is(err, errConnectionDropped):
		return "it turns this process away, and its log says why; if it does not know this user, " + admit
	case errors.Is(err, fs.ErrNotExist):
		return "its event socket does not exist; start the sidecar, or check " + eventsSocketEnv + " and the volume with the sockets"
	}
	return "its event socket accepts no connection; check that the sidecar runs"
}

// read delivers events until the connection or the stream is closed. It reports whether the sidecar has sent anything.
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

// deliver passes one event to the channel. It returns false if the stream is closed.
func (s *stream) deliver(ctx context.Context, events chan<- control.Event, e control.Event) bool {
	select {
	case events <- e:
		return true
	case <-ctx.Done():
		return false
	}
}

// send writes a message to the sidecar. It ignores errors, because the reader notices a broken connection, too.
func (s *stream) send(m control.WorkerMessage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.conn.SetWriteDeadline(time.Now().Add(time.Second))
	_ = json.NewEncoder(s.conn).Encode(m)
}

// close closes the stream and waits for its reader.
func (s *stream) close() {
	s.stop()
	for range s.events {
		continue
	}
}

// awaitLease waits for the event that lets a new worker start, and returns the worker's lease. A queue worker's lease is
// empty.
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
				// The sidecar replies with the lease as soon as the new worker may use it.
				shown = activeLease(e)
				s.send(control.WorkerMessage{Begin: control.BeginAnew})
			case e.Event == control.EventSnapshot && activeLease(e) != nil:
				return activeLease(e), nil
			case e.Event == control.EventAcquired && e.Lease != nil && (e.Configured || !asks):
				return e.Lease, nil
			case e.Event == control.EventRefused && shown != nil:
				return shown, nil // a sidecar of a release that does not know the message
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
