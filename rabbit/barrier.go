package rabbit

import (
	"cmp"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/workers"
)

const (
	// sendBuffer bounds the bytes that a worker can have written and that have not reached the sidecar's socket. It is twice
	// the largest send buffer under Linux's defaults.
	sendBuffer = 8 << 20
	// partialMessageWait is how long a barrier waits for the remaining frames of a message. After that the message counts as sent
	// after the barrier.
	partialMessageWait = 500 * time.Millisecond
)

// barrier is a position in a worker's connection, behind all bytes that the worker had sent at one moment. An
// acknowledgement waits until the publishes before the barrier are decided.
type barrier struct {
	in *intake
	// bytes is an upper bound of the barrier's byte offset in the connection. results is the number of publishes and
	// tx.commits before the barrier.
	bytes, publishes int64
	// quiet is how long the socket must be empty before the barrier gets its position. idle is how long it has been empty, and
	// belongs to the client reader. decidedBefore is the intake's count when the barrier was set.
	quiet, idle   time.Duration
	decidedBefore int64
	// forDocument is set for the barrier of a document, which is passed as soon as it has its position; see documentwait.go.
	forDocument bool
	// passed is closed when all publishes and tx.commits before the barrier are decided.
	passed chan struct{}
}

// isPassed reports whether all publishes and tx.commits before the barrier are decided.
func (m *barrier) isPassed() bool {
	select {
	case <-m.passed:
		return true
	default:
		return false
	}
}

// quietLeft returns how much longer the connection must be idle before a barrier gets its position. in.mu must be held.
func (m *barrier) quietLeft() time.Duration {
	if m.quiet > 0 && m.in.read > m.decidedBefore {
		return fullQuietPeriod - m.idle
	}
	return m.quiet - m.idle
}

// addBarrier sets a barrier behind the bytes that the worker has sent so far. It returns nil if the connection belongs to
// another worker.
func (in *intake) addBarrier(of *workers.Worker) *barrier { return in.addQuietBarrier(of, 0) }

// addQuietBarrier is addBarrier for a client that may still have earlier messages in its own buffers.
func (in *intake) addQuietBarrier(of *workers.Worker, quiet time.Duration) *barrier {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.worker != of {
		return nil
	}
	return in.requestBarrier(&barrier{quiet: quiet})
}

// addDocumentBarrier sets a barrier that is passed when the bytes before it are read. It returns nil if the connection can have no
// publish without a confirm.
func (in *intake) addDocumentBarrier() *barrier {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(in.plainChannels) == 0 && len(in.fireAndForget) == 0 {
		return nil
	}
	// A reader that stands still would collect a barrier for each request. The latest barrier can move, unless the reader
	// is placing it.
	if n := len(in.pending); n > in.positioning && in.pending[n-1].forDocument {
		in.pending[n-1].bytes = in.sentUpperBound()
		return in.pending[n-1]
	}
	return in.requestBarrier(&barrier{forDocument: true})
}

// blocksDocument reports whether a document may wait for the connection's unread bytes.
func (in *intake) blocksDocument() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return slices.ContainsFunc(in.pending, func(m *barrier) bool { return m.forDocument })
}

// requestBarrier adds a barrier, and has the client reader find its position. in.mu must be held.
func (in *intake) requestBarrier(m *barrier) *barrier {
	m.in, m.passed, m.decidedBefore = in, make(chan struct{}), in.decided
	positionKnown := !in.reading || m.quiet == 0 && len(in.pending) == 0 && in.stillDrained()
	in.pending = append(in.pending, m)
	if positionKnown {
		in.positionBarriers(len(in.pending))
		return m
	}
	m.bytes = in.sentUpperBound()
	// Interrupt the read. Only the reader knows whether it has just taken bytes out of the socket.
	_ = in.conn.SetReadDeadline(time.Unix(1, 0))
	return m
}

// sentUpperBound returns an upper bound of the bytes that the worker has written. in.mu must be held.
func (in *intake) sentUpperBound() int64 { return in.bytes + int64(unread(in.conn)) + sendBuffer }

// stillDrained reports whether the reader is known to have passed on every byte that has arrived. in.mu must be held.
func (in *intake) stillDrained() bool {
	return in.drainedAt != 0 && in.drainedAt == in.received(in.conn)
}

// drain reads bytes that the worker had sent before the oldest barriers. If there are none, it fixes the position of these
// barriers, and returns neither bytes nor an error.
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
	// The count is read before the socket. In the other order it could include bytes that are still unread.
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

// pendingBarriers counts the barriers whose position is not known yet.
func (in *intake) pendingBarriers() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	return len(in.pending)
}

// positionBarriers positions the oldest n new barriers behind the publishes that were read so far. It then signals every barrier whose
// publishes are all decided. in.mu must be held.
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
