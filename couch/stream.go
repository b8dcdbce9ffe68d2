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

// stream is a sequence of attachments that are sent after their document in a multipart body,
// without being held in memory.
type stream struct {
	parts []attachmentPart
	// next returns a reader for the content of the next attachment.
	next func() (io.Reader, error)
	// close releases the source of the attachments, such as a temporary file or a CouchDB response.
	close func()
}

// discard releases the stream's source once the stream is no longer needed.
func (s *stream) discard() {
	if s.close != nil {
		s.close()
	}
}

// errStopped is returned by reads from a [gatedBody] after its write has been stopped or has
// failed.
var errStopped = errors.New("the streamed write was aborted")

// exactReader reads the next attachment of a stream, and returns an error if the attachment is
// shorter or longer than its declared length.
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

// gatedBody is a multipart request body that can't be completed until the gate accepts the write.
// CouchDB stores a document as soon as it has received the declared number of attachment bytes,
// even without the closing boundary. gatedBody therefore holds back the last byte of attachment
// data, and everything after it, until the write is accepted.
type gatedBody struct {
	src io.Reader
	// ungated is the number of bytes that can still be sent before the gate has to accept the
	// write.
	ungated int64
	// accept asks the gate to accept the write. It is called once, after all of src has been read.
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

// stop makes all further reads fail, and waits for any call to accept that is in progress. It
// returns the accepted commit, if there is one, and any error from reading or accepting.
func (b *gatedBody) stop() (*fence.Accepted, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.stopped = true
	return b.a, b.err
}

// render builds the multipart body for doc and the stream's attachments. It returns the body, its
// total length, and the number of bytes that can safely be sent before the write is accepted.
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

// writeStreamed performs a fenced write whose attachments are streamed after the document, and
// sends the result to the worker.
func (h *Handler) writeStreamed(w http.ResponseWriter, r *http.Request, req *exchange, x *documentWrite, s *stream) {
	send := func(ctx context.Context, doc []byte, accept func() (*fence.Accepted, error)) (*docwrite.Response, error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		boundary := newDocumentID()
		src, total, before := s.render(boundary, doc)
		body := &gatedBody{src: src, ungated: before, accept: func() (*fence.Accepted, error) {
			a, err := accept()
			if err == nil {
				// The upload is now essentially complete, so start the timeout for CouchDB's
				// response.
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
			return nil, fmt.Errorf("CouchDB returned HTTP %d before it had received the whole request body", res.Status)
		}
		// The request ended before the whole body was sent, so the gate never accepted the write.
		return res, err
	}
	a, err := h.writer.DoStreamed(req.base, h.opts.Timeout, &x.Write, send)
	h.respond(w, r, req, x, a, err)
}

// progressBody applies a separate timeout to each read of a request body. A large upload can take
// as long as it needs, provided that it doesn't stall.
type progressBody struct {
	r       io.Reader
	control *http.ResponseController
	timeout time.Duration
	// ended is set once the body reaches EOF. Setting a read deadline after that could cancel later
	// requests on the connection; see [Handler.write].
	ended bool
}

// Read implements [io.Reader].
func (b *progressBody) Read(p []byte) (int, error) {
	if b.ended {
		return 0, io.EOF
	}
	// Ignore the error: if the connection doesn't support deadlines, the server's own timeouts
	// apply.
	_ = b.control.SetReadDeadline(time.Now().Add(b.timeout))
	n, err := b.r.Read(p)
	b.ended = errors.Is(err, io.EOF)
	return n, err
}

// timedBody returns the request body, wrapped so that each read has its own timeout.
func (h *Handler) timedBody(w http.ResponseWriter, r *http.Request) io.Reader {
	return &progressBody{r: r.Body, control: http.NewResponseController(w), timeout: h.opts.Timeout, ended: r.ContentLength == 0}
}
