package couch

import (
	"errors"
	"io"
	"net/http"
	"sync"
)

// maxRetryBuffer is the maximum number of request body bytes that are buffered so that the request
// can be retried.
const maxRetryBuffer = 64 << 10

// rewindableBody buffers the beginning of a worker's request body, so that the transport can retry
// the request on another connection. The buffer is larger than what the transport reads before it
// sends the first byte, so a request that wasn't sent can always be retried.
type rewindableBody struct {
	mu       sync.Mutex
	src      io.Reader
	buffered []byte
	// overflowed is set once more than maxRetryBuffer bytes have been read. The request can't be
	// retried after that.
	overflowed bool
	// last is the reader for the most recent attempt to send the request. Reads from earlier
	// attempts fail.
	last *bodyAttempt
}

// bodyAttempt reads a [rewindableBody] from the beginning, for one attempt to send the request.
type bodyAttempt struct {
	r  *rewindableBody
	at int
}

// makeRetryable makes the body of r rewindable, so that the transport can retry a request that
// wasn't sent. If reads is true, the request is read-only, and is also retried if the connection
// breaks before the response starts.
func makeRetryable(r *http.Request, reads bool) {
	if r.Body == nil || r.Body == http.NoBody {
		return
	}
	body := &rewindableBody{src: r.Body}
	r.GetBody = body.rewind
	body.last = &bodyAttempt{r: body}
	r.Body = body.last
	if reads {
		// net/http treats a request with an Idempotency-Key header as safe to retry. Because the
		// list of values is empty, the header isn't actually sent.
		r.Header["Idempotency-Key"] = []string{}
	}
}

// rewind returns a new reader that starts at the beginning of the body, and invalidates the
// previous reader.
func (p *rewindableBody) rewind() (io.ReadCloser, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.overflowed {
		return nil, errors.New("cannot retry the request: too much of its body has already been sent")
	}
	p.last = &bodyAttempt{r: p}
	return p.last, nil
}

// Read implements [io.Reader].
func (a *bodyAttempt) Read(b []byte) (int, error) {
	p := a.r
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.last != a {
		return 0, errors.New("cannot read the request body: the request was retried on another connection")
	}
	if a.at < len(p.buffered) {
		n := copy(b, p.buffered[a.at:])
		a.at += n
		return n, nil
	}
	n, err := p.src.Read(b)
	p.overflowed = p.overflowed || len(p.buffered)+n > maxRetryBuffer
	if p.overflowed {
		p.buffered = nil
	} else {
		p.buffered = append(p.buffered, b[:n]...)
		a.at += n
	}
	return n, err
}

// Close implements [io.Closer]. It does nothing, because the HTTP server closes the underlying
// request body.
func (a *bodyAttempt) Close() error { return nil }
