package couch

import (
	"io"
	"time"
)

// Bounds of the pauses between the reads of a list.
const (
	minPause = 100 * time.Microsecond
	maxPause = 50 * time.Millisecond
	// pauseDivisor divides the time that a list has taken so far. No pause is longer than the result, so a
	// short list is hardly delayed.
	pauseDivisor = 16
)

// pacedBody is the body of a list. CouchDB sends a list row by row, and waking up for a row costs more
// than copying it. So pacedBody pauses after it has read all rows that have arrived, and the next read
// gets several rows. The pauses are so short that the rows of one pause fit into the reader's buffer.
// The connection holds them in the meantime, so CouchDB does not wait.
type pacedBody struct {
	io.ReadCloser
	begun time.Time
	pause time.Duration
	// drained is set when the last read got everything that had arrived.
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
