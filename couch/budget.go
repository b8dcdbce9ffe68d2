package couch

import (
	"bytes"
	"context"
	"io"
	"net/http"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/fence/budget"
)

const (
	// BodyCopies is how many times a write holds its body: as it came, with its stamps, and in the request to CouchDB or
	// in the commit log.
	BodyCopies = 3
	// responseCopies is how many times a write holds a stored document: in a buffer that has grown, and parsed.
	responseCopies = 2
	// rowBytes estimates the memory of a row of a _bulk_docs, without its document.
	rowBytes = 3 << 10
	// smallBody is how much of a body is read before the budget is asked. [Options].MaxWrites bounds such bodies.
	smallBody = budget.SmallWriteBytes / 4
)

// accountKey carries the [*budget.Account] of a request.
type accountKey struct{}

// withAccount gives a request its part of the budget. The returned function releases that part.
func (h *Handler) withAccount(r *http.Request) (*http.Request, func()) {
	account := h.opts.Budget.Open()
	return r.WithContext(context.WithValue(r.Context(), accountKey{}, account)), account.Close
}

func accountOf(ctx context.Context) *budget.Account {
	account, _ := ctx.Value(accountKey{}).(*budget.Account)
	return account
}

// reserve takes bytes for a request. A request that holds much does not wait, since two such requests could wait for each other.
func (h *Handler) reserve(ctx context.Context, bytes int64) error {
	account := accountOf(ctx)
	if account.Writes() > budget.SmallWriteBytes {
		account.Add(bytes)
		return nil
	}
	if h.opts.Observe != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, observeWait)
		defer cancel()
	}
	return account.Take(ctx, bytes)
}

// readWithinBudget reads a body of up to [Options].MaxBody bytes, when the budget has room for it. length is negative if it is not known.
func (h *Handler) readWithinBudget(ctx context.Context, in io.Reader, length int64) ([]byte, error) {
	if length > h.opts.MaxBody {
		return nil, h.bodyTooLarge()
	}
	most := h.opts.MaxBody
	if length >= 0 {
		most = length
	}
	// A worker that declares a length may send less, so a body gets its room after its first part.
	body, err := readUpTo(in, length, nil, min(most, smallBody))
	if err != nil {
		return nil, bodyError(err)
	}
	reserved := BodyCopies * int64(len(body))
	if len(body) > smallBody {
		reserved = BodyCopies * most
	}
	if err := h.reserve(ctx, reserved); err != nil {
		return nil, err
	}
	if len(body) > smallBody {
		if body, err = readUpTo(in, length, body, most); err != nil {
			return nil, bodyError(err)
		}
		accountOf(ctx).Add(BodyCopies*int64(len(body)) - reserved)
	}
	if int64(len(body)) > h.opts.MaxBody {
		return nil, h.bodyTooLarge()
	}
	return body, nil
}

// readUpTo appends to a body until it ends, or has more than most bytes.
func readUpTo(in io.Reader, length int64, body []byte, most int64) ([]byte, error) {
	buffer := bytes.NewBuffer(append(make([]byte, 0, max(min(length, most), int64(len(body)))+1+bytes.MinRead), body...))
	_, err := buffer.ReadFrom(io.LimitReader(in, most+1-int64(len(body))))
	return buffer.Bytes(), err
}

// reserveResponse takes memory from the budget for a response that the sidecar buffers, such as the stored document
// that a write replaces. It returns the body to read.
func (h *Handler) reserveResponse(ctx context.Context, res *http.Response) (io.Reader, error) {
	reserve := func(bytes int64) error { return h.reserve(ctx, responseCopies*bytes) }
	switch {
	case res.ContentLength < 0:
		return &reservingBody{Reader: res.Body, reserve: reserve}, nil
	case res.ContentLength > smallBody:
		return res.Body, reserve(min(res.ContentLength, docwrite.MaxResponse))
	}
	return res.Body, nil
}

// reservingBody takes bytes of the budget while a response of unknown length is read.
type reservingBody struct {
	io.Reader
	reserve func(bytes int64) error
	// read counts the bytes that were read, and reserved those for which there is room.
	read, reserved int64
}

// Read implements [io.Reader].
func (b *reservingBody) Read(p []byte) (int, error) {
	if b.read > max(b.reserved, smallBody) {
		want := b.read + budget.SmallWriteBytes
		if err := b.reserve(want - b.reserved); err != nil {
			return 0, err
		}
		b.reserved = want
	}
	n, err := b.Reader.Read(p)
	b.read += int64(n)
	return n, err
}
