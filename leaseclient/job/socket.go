package job

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

const (
	// snapshotWait is how long the first jobs in a process wait for the sidecar's initial snapshot
	// of its leases.
	snapshotWait = time.Second
	// minBackoff and maxBackoff are the shortest and longest delays between attempts to connect to
	// the sidecar.
	minBackoff = 100 * time.Millisecond
	maxBackoff = 5 * time.Second
	maxLine    = 64 << 20
)

// event is one line of JSON received from the sidecar's event socket.
type event struct {
	Event           string      `json:"event"`
	Lease           leaseView   `json:"lease"`
	Leases          []leaseView `json:"leases"`
	LostJobs        []string    `json:"lost_jobs"`
	Resuming        []string    `json:"resuming"`
	JobLost         bool        `json:"job_lost"`
	LeaseID         string      `json:"lease_id"`
	Code            string      `json:"code"`
	Reason          string      `json:"reason"`
	TakesErrors     bool        `json:"takes_errors"`
	TakesInterrupts bool        `json:"takes_interrupts"`
}

type leaseView struct {
	ID        string `json:"lease_id"`
	Token     uint64 `json:"fencing_token"`
	TTLMillis int64  `json:"ttl_ms"`
}

// request is one line of JSON sent to the sidecar's event socket.
type request struct {
	Ack        string   `json:"ack,omitempty"`
	Alive      string   `json:"alive,omitempty"`
	Interrupts string   `json:"interrupts,omitempty"`
	Failed     *failure `json:"failed,omitempty"`
}

// processListener returns the process-wide listener, starting it on first use. The first call waits
// briefly for the sidecar's snapshot, so that a job whose lease is already lost doesn't start.
var processListener = sync.OnceValue(func() *listener {
	l := newListener()
	path := os.Getenv("FENCERIDER_EVENTS_SOCKET")
	if path == "" {
		l.warn(errors.New("FENCERIDER_EVENTS_SOCKET is not set"))
		return l
	}
	go l.listen(context.Background(), func() (net.Conn, error) { return net.Dial("unix", path) })
	select {
	case <-l.ready:
	case <-time.After(snapshotWait):
		l.warn(errors.New("the sidecar did not respond on FENCERIDER_EVENTS_SOCKET"))
	}
	return l
})

// listen connects to the sidecar and handles its events. It reconnects whenever the connection
// fails or closes, until ctx is done.
func (l *listener) listen(ctx context.Context, dial func() (net.Conn, error)) {
	backoff, lastContact := minBackoff, time.Now()
	for ctx.Err() == nil {
		conn, err := dial()
		if err == nil {
			err = l.read(conn)
		}
		switch {
		case err == nil:
			backoff, lastContact = minBackoff, time.Now()
		case errors.Is(err, syscall.ENOENT), errors.Is(err, syscall.ECONNREFUSED):
			backoff = minBackoff
			l.handleSidecarGone(time.Since(lastContact))
			l.warn(err)
		default:
			backoff = min(2*backoff, maxBackoff)
			l.warn(err)
		}
		time.Sleep(backoff)
	}
}

// read handles events from conn until the connection closes. It returns an error if an event can't
// be parsed, or if the connection closes before the first event.
func (l *listener) read(conn net.Conn) error {
	var writer sync.WaitGroup
	ended := make(chan struct{})
	defer writer.Wait()
	defer close(ended)
	defer conn.Close()

	lines := bufio.NewScanner(timedReader{conn, l})
	lines.Buffer(nil, maxLine)
	// Ignore a final line that has no newline, because a broken connection may have truncated it.
	lines.Split(func(data []byte, _ bool) (int, []byte, error) { return bufio.ScanLines(data, false) })
	gotEvent := false
	for lines.Scan() {
		var e event
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			return fmt.Errorf("parse an event from the sidecar: %w", err)
		}
		if !gotEvent {
			gotEvent = true
			writer.Go(func() { l.write(conn, ended) })
		}
		l.handle(e)
	}
	switch {
	case errors.Is(lines.Err(), bufio.ErrTooLong):
		return fmt.Errorf("an event from the sidecar exceeds the limit of %d bytes", maxLine)
	case !gotEvent:
		return errors.New("the sidecar refused the connection to its event socket; see the sidecar's log for the reason")
	}
	return nil
}

// write sends queued requests to the sidecar until the connection closes. Unsent requests remain
// queued for the next connection.
func (l *listener) write(conn net.Conn, ended <-chan struct{}) {
	lines := json.NewEncoder(conn)
	// HTML escapes take six bytes each, and could push a request over the sidecar's line limit.
	lines.SetEscapeHTML(false)
	for {
		reports := l.reports
		if len(l.unsent) > 0 {
			reports = nil
		}
		var req request
		select {
		case <-ended:
			return
		case req = <-l.unsent:
		case req = <-reports:
		}
		if lines.Encode(req) != nil {
			l.send(req)
			return
		}
	}
}

func (l *listener) warn(why error) {
	if !l.warned.Swap(true) {
		slog.Warn("fencerider cannot listen for lost leases, so a job that loses its lease may keep running", "error", why)
	}
	l.setReady()
}
