package couch

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

// slowList is a list whose rows arrive at a steady pace. A read returns all rows that have arrived.
type slowList struct {
	begun time.Time
	// size is the length of the list, and rate the bytes that arrive in a millisecond.
	size, rate int
	taken      int
	reads      int
	// most is the largest number of bytes that have waited for a read.
	most int
}

// Read implements [io.Reader].
func (l *slowList) Read(p []byte) (int, error) {
	l.reads++
	arrived := func() int { return min(int(time.Since(l.begun)/time.Millisecond)*l.rate, l.size) - l.taken }
	if arrived() == 0 {
		time.Sleep(time.Millisecond - time.Since(l.begun)%time.Millisecond) // virtual time
	}
	l.most = max(l.most, arrived())
	n := min(arrived(), len(p))
	if l.taken += n; l.taken == l.size {
		// The end of the body arrives together with the last row.
		return n, io.EOF
	}
	return n, nil
}

// Close implements [io.Closer].
func (l *slowList) Close() error { return nil }

// TestListIsReadInFewPieces: to wake up for every row costs more than to copy the rows.
func TestListIsReadInFewPieces(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		what                    string
		size, rate, reads, most int
		late                    time.Duration
	}{
		{"a short list", 3000, 1000, 3, 1000, time.Millisecond},
		{"a list of a tenth of a second", 100_000, 1000, 60, 7000, 7 * time.Millisecond},
		{"a long list", 5_000_000, 1000, 600, 32 << 10, maxPause},
		{"a fast list", 50_000_000, 20_000, 3000, 64 << 10, 5 * time.Millisecond},
		{"a list that arrives at once", 1_000_000, 1_000_000, 32, 1_000_000, time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := &slowList{begun: time.Now(), size: tc.size, rate: tc.rate}
			b := &pacedBody{ReadCloser: l, begun: l.begun}
			buf := make([]byte, 32<<10)
			var err error
			for err == nil {
				_, err = b.Read(buf)
			}
			late := time.Since(l.begun) - time.Duration(tc.size/tc.rate)*time.Millisecond
			if l.taken != tc.size || l.reads > tc.reads || l.most > tc.most || late > tc.late {
				t.Errorf("%s: %d bytes in %d reads, up to %d waited, and the end came %s late", tc.what, l.taken, l.reads, l.most, late)
			}
		})
	}
}
