package couch

import (
	"io"
	"time"
)

// These constants limit how long [pacedBody] pauses between reads.
const (
	minPause = 100 * time.Microsecond
	maxPause = 50 * time.Millisecond
	// pauseDivisor caps each pause at the response's elapsed time divided by this value, so that
	// short responses are barely delayed.
	pauseDivisor = 16
)

// pacedBody wraps a response that CouchDB sends row by row, such as a view result. Waking up for
// each row costs more than copying it, so pacedBody pauses briefly once it has read all available
// data, and the next read returns several rows at once.
//
// The pause adapts so that the rows that arrive during it fit in the reader's buffer. The socket
// buffers them in the meantime, so CouchDB isn't slowed down.
type pacedBody struct {
	io.ReadCloser
	begun time.Time
	pause time.Duration
	// drained is set if the previous read consumed all the data that had arrived.
	drained bool
}

// Read implements [io.Reader].
func (b *pacedBody) Read(p []byte) (int, error) {
	if b.drained {
		time.Sleep(min(b.pause, time.Since(b.begun)/pauseDivisor))
	}
	n, err := b.ReadCloser.Read(p)
	b.drained = n < len(p)
	switch {
	case n < len(p)/4:
		b.pause = min(max(2*b.pause, minPause), maxPause)
	case n > len(p)/2:
		b.pause /= 2
	}
	return n, err
}
