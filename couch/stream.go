package couch

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/failpoint"
)

// stream is a document whose attachments are not held in memory. They follow the document in one
// multipart body.
type stream struct {
	parts []attachmentPart
	// next returns the bytes of the next part.
	next func() (io.Reader, error)
	// close closes the source of the parts.
	close func()
}

// discard closes a stream that is not used.
func (s *stream) discard() {
	if s.close != nil {
		s.close()
	}
}

// errStopped is the error of a body that is no longer needed.
var errStopped = errors.New("the write was given up")

// exactReader reads one part, and returns an error when the part is shorter or longer than its declared
// length.
type exactReader struct {
	s    *stream
	r    io.Reader
	left int64
}

// Read implements [io.Reader].
func (e *exactReader) Read(p []byte) (int, error) {
	if e.r == nil {
		r, err := e.s.next()
		if err != nil {
			return 0, badRequest("attachment shorter than expected")
		}
		e.r = r
	}
	if e.left == 0 {
		var one [1]byte
		switch n, err := io.ReadFull(e.r, one[:]); {
		case n > 0:
			return 0, badRequest("attachment longer than expected")
		case !errors.Is(err, io.EOF):
			return 0, bodyError(err)
		}
		return 0, io.EOF
	}
	n, err := e.r.Read(p[:min(int64(len(p)), e.left)])
	e.left -= int64(n)
	switch {
	case err == nil, n > 0:
		return n, nil
	case errors.Is(err, io.EOF):
		return 0, badRequest("attachment shorter than expected")
	}
	return 0, bodyError(err)
}

// gatedBody is a multipart body whose last important byte waits for the gate. CouchDB writes a
// document as soon as it has as many bytes of the attachments as were declared, whether or not the
// body ends there. So the last byte of the last attachment is held back until the write is
// accepted.
type gatedBody struct {
	src io.Reader
	// ungated counts the bytes that may still be sent before the write is accepted.
	ungated int64
	// accept begins the commit. It is called once, when the rest of src has been read.
	accept func() (*fence.Accepted, error)

	mu      sync.Mutex
	opened  bool
	stopped bool
	rest    *docwrite.DeadlineBody
	a       *fence.Accepted
	err     error
}

// Read implements [io.Reader].
func (b *gatedBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.stopped || b.err != nil {
		return 0, errors.Join(errStopped, b.err)
	}
	if b.ungated > 0 {
		n, err := b.src.Read(p[:min(int64(len(p)), b.ungated)])
		b.ungated -= int64(n)
		if err != nil {
			b.err = err
		}
		return n, err
	}
	if !b.opened {
		b.opened = true
		rest, err := io.ReadAll(b.src)
		if err != nil {
			b.err = err
			return 0, err
		}
		b.a, b.err = b.accept()
		if b.err != nil {
			return 0, b.err
		}
		b.rest = &docwrite.DeadlineBody{Accepted: []*fence.Accepted{b.a}, R: bytes.NewReader(rest)}
	}
	return b.rest.Read(p)
}

// stop ends the body. It waits while accept is running, and returns the result of accept.
func (b *gatedBody) stop() (*fence.Accepted, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.stopped = true
	return b.a, b.err
}

// render returns the multipart body, its length, and how many of its bytes may be sent before the
// write is accepted.
func (s *stream) render(boundary string, doc []byte) (src io.Reader, total, before int64) {
	var readers []io.Reader
	fixed := func(text string) {
		readers = append(readers, strings.NewReader(text))
		total += int64(len(text))
	}
	fixed("--" + boundary + "\r\nContent-Type: application/json\r\n\r\n")
	readers = append(readers, bytes.NewReader(doc))
	total += int64(len(doc))
	for _, p := range s.parts {
		fixed("\r\n--" + boundary + "\r\n\r\n")
		readers = append(readers, &exactReader{s: s, left: p.length})
		if total += p.length; p.length > 0 {
			before = total - 1
		}
	}
	fixed("\r\n--" + boundary + "--")
	return io.MultiReader(readers...), total, before
}

// writeStreamed sends a document together with its attachments.
func (h *Handler) writeStreamed(w http.ResponseWriter, r *http.Request, req *exchange, x *documentWrite, s *stream) {
	send := func(ctx context.Context, doc []byte, accept func() (*fence.Accepted, error)) (*docwrite.Response, error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		boundary := newDocumentID()
		src, total, before := s.render(boundary, doc)
		body := &gatedBody{src: src, ungated: before, accept: func() (*fence.Accepted, error) {
			a, err := accept()
			if err == nil {
				// CouchDB has the whole body from here on. Only its response is still to come.
				time.AfterFunc(h.opts.Timeout, cancel)
			}
			return a, err
		}}
		t := request.Document(x.Database, x.ID, x.Query...)
		put := h.upstream.Request(ctx, http.MethodPut, t, writeHeaders(r.Header, "multipart/related; boundary="+boundary), body, total)
		makeRetryable(put, false)
		res, err := h.upstream.Send(put)
		accepted, failed := body.stop()
		failpoint.Hit("couch.after-effect")
		switch {
		case accepted != nil:
			return res, err
		case failed != nil:
			return nil, failed
		case err == nil && res.Status < http.StatusBadRequest:
			return nil, fmt.Errorf("CouchDB answered %d to a body that it has not seen whole", res.Status)
		}
		// CouchDB has responded before the end of the body. Nothing was accepted.
		return res, err
	}
	a, err := h.writer.DoStreamed(req.base, h.opts.Timeout, &x.Write, send)
	h.respond(w, r, req, x, a, err)
}

// progressBody gives every read of a worker's body its own time limit. A long body may arrive
// slowly, but it must not stop.
type progressBody struct {
	r       io.Reader
	control *http.ResponseController
	timeout time.Duration
	// ended is set at the end of the body. No deadline may be set after that; see [Handler.write].
	ended bool
}

// Read implements [io.Reader].
func (b *progressBody) Read(p []byte) (int, error) {
	if b.ended {
		return 0, io.EOF
	}
	// If the connection supports no deadlines, the server's own timeouts apply.
	_ = b.control.SetReadDeadline(time.Now().Add(b.timeout))
	n, err := b.r.Read(p)
	b.ended = errors.Is(err, io.EOF)
	return n, err
}

// timedBody returns the worker's body with a time limit for each read.
func (h *Handler) timedBody(w http.ResponseWriter, r *http.Request) io.Reader {
	return &progressBody{r: r.Body, control: http.NewResponseController(w), timeout: h.opts.Timeout, ended: r.ContentLength == 0}
}
