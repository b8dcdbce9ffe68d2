package job

import (
	"cmp"
	"errors"
	"net"
	"os"
	"time"
)

const (
	// silenceStep is the unit in which silence is counted. A pause of the worker adds one step, however long it takes.
	silenceStep = time.Second
	// heartbeatTime is how long a sidecar may have gone on renewing leases after its last line.
	heartbeatTime = 5 * time.Second
	// unknownTTL applies to a lease whose TTL the listener has not heard: the default of the longest TTL.
	unknownTTL = 300 * time.Second
)

// timedReader tells a listener how long its connection has been silent.
type timedReader struct {
	conn net.Conn
	l    *listener
}

// Read implements [io.Reader].
func (t timedReader) Read(p []byte) (int, error) {
	for silence := silenceStep; ; silence += silenceStep {
		_ = t.conn.SetReadDeadline(time.Now().Add(silenceStep)) // if that fails, so does the read
		n, err := t.conn.Read(p)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			t.l.recordSilence(0)
			return n, err
		}
		t.l.recordSilence(silence)
	}
}

// recordSilence cancels the runs whose leases must have expired. Those leases stay held, since a sidecar that wakes says what is lost.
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

// silenceExceedsTTL reports whether the silence is longer than a lease can have lived.
func (l *listener) silenceExceedsTTL(id string) bool {
	ttl := cmp.Or(time.Duration(l.held[id].TTLMillis)*time.Millisecond, unknownTTL)
	return l.silence >= ttl+heartbeatTime+silenceStep
}
