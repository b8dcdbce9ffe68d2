package rabbit

import (
	"cmp"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/workers"
)

const (
	// sendBuffer is an upper bound on the bytes that a worker has written but that haven't reached
	// the sidecar's socket yet. It is twice the largest TCP send buffer under Linux's defaults.
	sendBuffer = 8 << 20
	// partialMessageWait is how long the sidecar waits for the rest of a partly received message
	// when it positions a [barrier]. If the rest takes longer, the message counts as sent after the
	// barrier, so the barrier doesn't wait for it.
	partialMessageWait = 500 * time.Millisecond
)

// barrier marks a position in a connection's byte stream. Everything that the worker had sent when
// the barrier was added lies before that position.
//
// The sidecar delays a job's acknowledgement until every publish before the barrier has been
// accepted or refused, because those publishes may need the job's lease.
type barrier struct {
	in *intake
	// bytes is an upper bound on the barrier's byte offset in the connection. publishes is the
	// number of publishes and tx.commits before the barrier.
	bytes, publishes int64
	// quiet is how long the socket must be idle before the barrier's position is fixed. idle is the
	// idle time so far, and only the client reader accesses it. decidedBefore is the value of
	// intake.decided when the barrier was added.
	quiet, idle   time.Duration
	decidedBefore int64
	// forDocument is set if a CouchDB write is waiting for the barrier. Such a write only needs the
	// bytes before the barrier to have been read, so the barrier doesn't wait for the publishes to
	// be accepted or refused; see documentwait.go.
	forDocument bool
	// passed is closed once all publishes and tx.commits before the barrier have been accepted or
	// refused.
	passed chan struct{}
}

// isPassed reports whether all publishes and tx.commits before the barrier have been accepted or
// refused.
func (m *barrier) isPassed() bool {
	select {
	case <-m.passed:
		return true
	default:
		return false
	}
}

// quietLeft returns how much longer the connection must be idle before the barrier's position can
// be fixed. m.in.mu must be held.
func (m *barrier) quietLeft() time.Duration {
	if m.quiet > 0 && m.in.read > m.decidedBefore {
		return fullQuietPeriod - m.idle
	}
	return m.quiet - m.idle
}

// addBarrier adds a barrier after the bytes that the given worker has sent so far. It returns nil
// if the connection belongs to a different worker.
func (in *intake) addBarrier(of *workers.Worker) *barrier { return in.addQuietBarrier(of, 0) }

// addQuietBarrier is like addBarrier, but also waits for the connection to be idle for quiet. It is
// for client libraries that may still hold earlier messages in their own buffers.
func (in *intake) addQuietBarrier(of *workers.Worker, quiet time.Duration) *barrier {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.worker != of {
		return nil
	}
	return in.requestBarrier(&barrier{quiet: quiet})
}

// addDocumentBarrier adds a barrier for a CouchDB write. The barrier's wait ends once the sidecar
// has read the bytes that the worker has sent so far. It returns nil if the connection has no
// fire-and-forget channel (one without confirms or transactions), and no pending message from such
// a channel.
func (in *intake) addDocumentBarrier() *barrier {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(in.plainChannels) == 0 && len(in.fireAndForget) == 0 {
		return nil
	}
	// Reuse the last barrier that was added for a CouchDB write, by moving it forward. Otherwise,
	// barriers would pile up, one per request, while the reader is blocked. A barrier can't be
	// moved while the reader is determining its position.
	if n := len(in.pending); n > in.positioning && in.pending[n-1].forDocument {
		in.pending[n-1].bytes = in.sentUpperBound()
		return in.pending[n-1]
	}
	return in.requestBarrier(&barrier{forDocument: true})
}

// blocksDocument reports whether a CouchDB write may be waiting for this connection's unread bytes
// to be read.
func (in *intake) blocksDocument() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return slices.ContainsFunc(in.pending, func(m *barrier) bool { return m.forDocument })
}

// requestBarrier adds m. If its position in the stream isn't known yet, requestBarrier wakes the
// client reader to determine it. in.mu must be held.
func (in *intake) requestBarrier(m *barrier) *barrier {
	m.in, m.passed, m.decidedBefore = in, make(chan struct{}), in.decided
	positionKnown := !in.reading || m.quiet == 0 && len(in.pending) == 0 && in.stillDrained()
	in.pending = append(in.pending, m)
	if positionKnown {
		in.positionBarriers(len(in.pending))
		return m
	}
	m.bytes = in.sentUpperBound()
	// Interrupt the client reader's current read. The reader must position the barrier itself,
	// because only it knows whether it has just taken bytes from the socket.
	_ = in.conn.SetReadDeadline(time.Unix(1, 0))
	return m
}

// sentUpperBound returns an upper bound on the total bytes that the worker has written to the
// connection. in.mu must be held.
func (in *intake) sentUpperBound() int64 { return in.bytes + int64(unread(in.conn)) + sendBuffer }

// stillDrained reports whether no bytes have arrived since the client reader last found the socket
// empty between two messages. in.mu must be held.
func (in *intake) stillDrained() bool {
	return in.drainedAt != 0 && in.drainedAt == in.received(in.conn)
}

// drain reads from the socket to find the position of the oldest pending barriers. It returns bytes
// that the worker may have sent before those barriers were added. Once no such bytes remain, it
// records the barriers' position and returns (0, nil).
func (in *intake) drain(p []byte, barriers int) (int, error) {
	in.mu.Lock()
	in.positioning = barriers
	beyond := in.bytes >= in.pending[0].bytes
	longest := slices.MaxFunc(in.pending[:barriers], func(a, b *barrier) int { return cmp.Compare(a.quietLeft(), b.quietLeft()) })
	quiet := longest.quietLeft()
	in.mu.Unlock()
	if beyond {
		barriers = 1
	}
	// Get the received-byte count before reading from the socket. In the opposite order, the count
	// could include bytes that are still unread.
	var drainedAt uint64
	if in.betweenMessages && !beyond {
		drainedAt = in.received(in.conn)
	}
	for start := time.Now(); !beyond; {
		// A read whose deadline has passed still returns the bytes that the TLS layer has buffered.
		within, idles := -time.Second, false
		if unread(in.conn) > 0 {
			within = partialMessageWait
		} else if left := partialMessageWait - time.Since(start); !in.betweenMessages && left > 0 {
			within = left
		} else if left := quiet - time.Since(start); left > 0 {
			within, idles = left, true
		}
		if err := in.setReadDeadline(within); err != nil {
			return 0, err
		}
		if n, err := in.conn.Read(p); !timedOut(n, err) {
			if idles {
				longest.idle += time.Since(start)
			}
			return n, err
		}
		beyond = within <= 0
	}
	in.mu.Lock()
	in.drainedAt = drainedAt
	in.positionBarriers(barriers)
	in.mu.Unlock()
	return 0, in.setReadDeadline(0)
}

// pendingBarriers returns the number of barriers whose position in the stream isn't known yet.
func (in *intake) pendingBarriers() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	return len(in.pending)
}

// positionBarriers places the n oldest pending barriers after the publishes read so far. It then
// signals every barrier whose preceding publishes have all been accepted or refused. in.mu must be
// held.
func (in *intake) positionBarriers(n int) {
	for _, m := range in.pending[:n] {
		if in.positioned = append(in.positioned, m); !m.forDocument {
			m.publishes = in.read
		}
	}
	in.pending, in.positioning = in.pending[n:], max(0, in.positioning-n)
	in.positioned = slices.DeleteFunc(in.positioned, func(m *barrier) bool {
		if m.publishes <= in.decided {
			close(m.passed)
		}
		return m.publishes <= in.decided
	})
}
