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
	// snapshotWait is how long the first jobs of a process wait for the snapshot.
	snapshotWait = time.Second
	// minBackoff and maxBackoff bound the time between two attempts to connect.
	minBackoff = 100 * time.Millisecond
	maxBackoff = 5 * time.Second
	maxLine    = 64 << 20
)

// event is a line from the sidecar.
type event struct {
	Event       string      `json:"event"`
	Lease       leaseView   `json:"lease"`
	Leases      []leaseView `json:"leases"`
	LostJobs    []string    `json:"lost_jobs"`
	Resuming    []string    `json:"resuming"`
	JobLost     bool        `json:"job_lost"`
	LeaseID     string      `json:"lease_id"`
	Code        string      `json:"code"`
	Reason      string      `json:"reason"`
	TakesErrors bool        `json:"takes_errors"`
}

type leaseView struct {
	ID        string `json:"lease_id"`
	Token     uint64 `json:"fencing_token"`
	TTLMillis int64  `json:"ttl_ms"`
}

// request is a line to the sidecar.
type request struct {
	Ack    string   `json:"ack,omitempty"`
	Alive  string   `json:"alive,omitempty"`
	Failed *failure `json:"failed,omitempty"`
}

// processListener returns the one listener of the process. It waits for the first attempt to connect, so that a job that is
// already lost does not begin.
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
		l.warn(errors.New("the sidecar does not answer"))
	}
	return l
})

// listen connects again whenever a connection fails or ends, unless ctx has ended.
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

// read handles the events of one connection. It fails if there are none.
func (l *listener) read(conn net.Conn) error {
	var writer sync.WaitGroup
	ended := make(chan struct{})
	defer writer.Wait()
	defer close(ended)
	defer conn.Close()

	lines := bufio.NewScanner(timedReader{conn, l})
	lines.Buffer(nil, maxLine)
	// The last line of a connection that breaks may be incomplete, so it is left out.
	lines.Split(func(data []byte, _ bool) (int, []byte, error) { return bufio.ScanLines(data, false) })
	gotEvent := false
	for lines.Scan() {
		var e event
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			return fmt.Errorf("read an event: %w", err)
		}
		if !gotEvent {
			gotEvent = true
			writer.Go(func() { l.write(conn, ended) })
		}
		l.handle(e)
	}
	switch {
	case errors.Is(lines.Err(), bufio.ErrTooLong):
		return fmt.Errorf("an event has more than %d bytes", maxLine)
	case !gotEvent:
		return errors.New("the sidecar has refused this reader; its log says why")
	}
	return nil
}

// write sends lines until the connection ends. The remaining lines wait for the next connection.
func (l *listener) write(conn net.Conn, ended <-chan struct{}) {
	lines := json.NewEncoder(conn)
	lines.SetEscapeHTML(false) // an escape has six bytes, and the sidecar bounds a line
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
		slog.Warn("fencerider cannot listen for lost leases", "error", why)
	}
	l.setReady()
}
