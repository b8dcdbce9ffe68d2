package couch

import (
	"errors"
	"io"
	"net/http"
	"sync"
)

// maxRetryBuffer bounds the part of a worker's body that is buffered for a retry.
const maxRetryBuffer = 64 << 10

// rewindableBody lets the transport send a worker's request again over another connection. It keeps the
// beginning of the body. The transport never reads more than that before the first byte is sent.
type rewindableBody struct {
	mu       sync.Mutex
	src      io.Reader
	buffered []byte
	// overflowed is set when more was read than can be kept.
	overflowed bool
	// last is the latest attempt. Earlier attempts can read nothing.
	last *bodyAttempt
}

// bodyAttempt is the body as one connection gets it.
type bodyAttempt struct {
	r  *rewindableBody
	at int
}

// makeRetryable gives a request a body that can be sent again. A request that only reads is also sent again when the
// connection broke before the response began.
func makeRetryable(r *http.Request, reads bool) {
	if r.Body == nil || r.Body == http.NoBody {
		return
	}
	body := &rewindableBody{src: r.Body}
	r.GetBody = body.rewind
	body.last = &bodyAttempt{r: body}
	r.Body = body.last
	if reads {
		// The library takes this header as a sign that the request can be repeated. It sends
		// nothing for an empty list.
		r.Header["Idempotency-Key"] = []string{}
	}
}

// rewind starts another attempt.
func (p *rewindableBody) rewind() (io.ReadCloser, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.overflowed {
		return nil, errors.New("too much of the body was sent to send it again")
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
		return 0, errors.New("the request was sent again")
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

// Close implements [io.Closer]. The server closes the worker's body.
func (a *bodyAttempt) Close() error { return nil }
