package job

import (
	"cmp"
	"errors"
	"net"
	"os"
	"time"
)

const (
	// silenceStep is the read timeout on the sidecar's socket. The listener measures the sidecar's
	// silence by counting these timeouts, not by reading a clock. If the worker process itself is
	// paused, the whole pause therefore counts as only one timeout.
	silenceStep = time.Second
	// heartbeatTime is the interval between the sidecar's heartbeats. A sidecar that hangs may have
	// continued to renew leases for this long after its last event.
	heartbeatTime = 5 * time.Second
	// unknownTTL is the TTL assumed for a lease whose real TTL the listener hasn't received. It
	// equals the sidecar's default maximum TTL.
	unknownTTL = 300 * time.Second
)

// timedReader reads from the sidecar's event socket, and reports to the listener how long the
// socket has been silent.
type timedReader struct {
	conn net.Conn
	l    *listener
}

// Read implements [io.Reader].
func (t timedReader) Read(p []byte) (int, error) {
	for silence := silenceStep; ; silence += silenceStep {
		_ = t.conn.SetReadDeadline(time.Now().Add(silenceStep)) // If this fails, the Read below fails too.
		n, err := t.conn.Read(p)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			t.l.recordSilence(0)
			return n, err
		}
		t.l.recordSilence(silence)
	}
}

// recordSilence records how long the sidecar has been silent, and interrupts the attempts whose
// leases must have expired by now. It leaves those leases in l.held, because the sidecar will
// report which leases were really lost if it resumes.
func (l *listener) recordSilence(silence time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.silence = silence; silence == 0 {
		return
	}
	for id, attempts := range l.attempts {
		for a := range attempts {
			if !a.released && l.silenceExceedsTTL(id) {
				a.markStale(reasonSilent)
			}
		}
	}
}

// silenceExceedsTTL reports whether the sidecar has been silent for so long that the given lease
// must have expired.
func (l *listener) silenceExceedsTTL(id string) bool {
	ttl := cmp.Or(time.Duration(l.held[id].TTLMillis)*time.Millisecond, unknownTTL)
	return l.silence >= ttl+heartbeatTime+silenceStep
}
