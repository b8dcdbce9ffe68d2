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
	// restOfMessage is how long a barrier waits for the remaining frames of a message. After that the message counts as sent
	// after the barrier.
	restOfMessage = 500 * time.Millisecond
)

// barrier is a position in a worker's connection, behind all bytes that the worker had sent at one moment. An
// acknowledgement waits until the publishes before the barrier are decided.
type barrier struct {
	in *intake
	// bytes is an upper bound of the barrier's byte offset in the connection. results is the number of publishes and
	// tx.commits before the barrier.
	bytes, results int64
	// quiet is how long the socket must be empty before the barrier gets its position. idle is how long it has been empty, and
	// belongs to the client reader. decidedBefore is the intake's count when the barrier was set.
	quiet, idle   time.Duration
	decidedBefore int64
	// forMark is set for the barrier of a document, which is passed as soon as it has its position; see marks.go.
	forMark bool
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
		return fullQuiet - m.idle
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
	return in.ask(&barrier{quiet: quiet})
}

// addMarkBarrier sets a barrier that is passed when the bytes before it are read. It returns nil if the connection can have no
// publish without a confirm.
func (in *intake) addMarkBarrier() *barrier {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(in.plain) == 0 && len(in.fireAndForget) == 0 {
		return nil
	}
	// A reader that stands still would collect a barrier for each request. The latest barrier can move, unless the reader
	// is placing it.
	if n := len(in.asked); n > in.placing && in.asked[n-1].forMark {
		in.asked[n-1].bytes = in.boundOfSent()
		return in.asked[n-1]
	}
	return in.ask(&barrier{forMark: true})
}

// holdsUpMark reports whether a document may wait for the connection's unread bytes.
func (in *intake) holdsUpMark() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return slices.ContainsFunc(in.asked, func(m *barrier) bool { return m.forMark })
}

// ask adds a barrier, and has the client reader find its position. in.mu must be held.
func (in *intake) ask(m *barrier) *barrier {
	m.in, m.passed, m.decidedBefore = in, make(chan struct{}), in.decided
	positionKnown := !in.reading || m.quiet == 0 && len(in.asked) == 0 && in.stillDrained()
	in.asked = append(in.asked, m)
	if positionKnown {
		in.place(len(in.asked))
		return m
	}
	m.bytes = in.boundOfSent()
	// Interrupt the read. Only the reader knows whether it has just taken bytes out of the socket.
	_ = in.conn.SetReadDeadline(time.Unix(1, 0))
	return m
}

// boundOfSent returns an upper bound of the bytes that the worker has written. in.mu must be held.
func (in *intake) boundOfSent() int64 { return in.bytes + int64(unread(in.conn)) + sendBuffer }

// stillDrained reports whether the reader is known to have passed on every byte that has arrived. in.mu must be held.
func (in *intake) stillDrained() bool {
	return in.drainedAt != 0 && in.drainedAt == in.received(in.conn)
}

// drain reads bytes that the worker had sent before the oldest barriers. If there are none, it fixes the position of these
// barriers, and returns neither bytes nor an error.
func (in *intake) drain(p []byte, barriers int) (int, error) {
	in.mu.Lock()
	in.placing = barriers
	beyond := in.bytes >= in.asked[0].bytes
	patient := slices.MaxFunc(in.asked[:barriers], func(a, b *barrier) int { return cmp.Compare(a.quietLeft(), b.quietLeft()) })
	quiet := patient.quietLeft()
	in.mu.Unlock()
	if beyond {
		barriers = 1
	}
	// The count is read before the socket. In the other order it could include bytes that are still unread.
	var drainedAt uint64
	if in.between && !beyond {
		drainedAt = in.received(in.conn)
	}
	for start := time.Now(); !beyond; {
		// A read whose deadline has passed still returns the bytes that the TLS layer has buffered.
		within, idles := -time.Second, false
		if unread(in.conn) > 0 {
			within = restOfMessage
		} else if left := restOfMessage - time.Since(start); !in.between && left > 0 {
			within = left
		} else if left := quiet - time.Since(start); left > 0 {
			within, idles = left, true
		}
		if err := in.arm(within); err != nil {
			return 0, err
		}
		if n, err := in.conn.Read(p); !timedOut(n, err) {
			if idles {
				patient.idle += time.Since(start)
			}
			return n, err
		}
		beyond = within <= 0
	}
	in.mu.Lock()
	in.drainedAt = drainedAt
	in.place(barriers)
	in.mu.Unlock()
	return 0, in.arm(0)
}

// unplaced counts the barriers whose position is not known yet.
func (in *intake) unplaced() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	return len(in.asked)
}

// place positions the oldest n new barriers behind the publishes that were read so far. It then signals every barrier whose
// publishes are all decided. in.mu must be held.
func (in *intake) place(n int) {
	for _, m := range in.asked[:n] {
		if in.placed = append(in.placed, m); !m.forMark {
			m.results = in.read
		}
	}
	in.asked, in.placing = in.asked[n:], max(0, in.placing-n)
	in.placed = slices.DeleteFunc(in.placed, func(m *barrier) bool {
		if m.results <= in.decided {
			close(m.passed)
		}
		return m.results <= in.decided
	})
}
