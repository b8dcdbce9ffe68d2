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
	// BodyCopies is the number of copies of its body that a write holds in memory: the original,
	// the stamped version, and the copy in the request to CouchDB or in the commit log entry.
	BodyCopies = 3
	// responseCopies is the memory that a stored document takes, as a multiple of its size. It
	// covers the read buffer and the parsed document.
	responseCopies = 2
	// rowBytes is the estimated memory overhead of one _bulk_docs row, excluding its document.
	rowBytes = 3 << 10
	// smallBody is how many bytes of a request body can be read without reserving memory from the
	// budget. The unreserved total is still bounded, because at most [Options].MaxWrites writes run
	// at once.
	smallBody = budget.SmallWriteBytes / 4
)

// accountKey is the context key for a request's [*budget.Account].
type accountKey struct{}

// withAccount opens a memory budget account for r and stores it in the request's context. The
// returned function releases all memory reserved through the account.
func (h *Handler) withAccount(r *http.Request) (*http.Request, func()) {
	account := h.opts.Budget.Open()
	return r.WithContext(context.WithValue(r.Context(), accountKey{}, account)), account.Close
}

func accountOf(ctx context.Context) *budget.Account {
	account, _ := ctx.Value(accountKey{}).(*budget.Account)
	return account
}

// reserve reserves memory from the budget for a request, waiting if the budget is exhausted. A
// request that already holds more than [budget.SmallWriteBytes] overdraws the budget instead of
// waiting, because two such requests could deadlock.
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

// readWithinBudget reads a body of up to [Options].MaxBody bytes, waiting until the memory budget
// has room for it. length is the declared length, or negative if the length is unknown.
func (h *Handler) readWithinBudget(ctx context.Context, in io.Reader, length int64) ([]byte, error) {
	if length > h.opts.MaxBody {
		return nil, h.bodyTooLarge()
	}
	most := h.opts.MaxBody
	if length >= 0 {
		most = length
	}
	// A worker may send less than the length it declared, so read the first smallBody bytes before
	// reserving memory for the whole body.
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

// readUpTo appends data from in to body until EOF, or until body is longer than most bytes. length
// is the expected size, used for preallocation.
func readUpTo(in io.Reader, length int64, body []byte, most int64) ([]byte, error) {
	buffer := bytes.NewBuffer(append(make([]byte, 0, max(min(length, most), int64(len(body)))+1+bytes.MinRead), body...))
	_, err := buffer.ReadFrom(io.LimitReader(in, most+1-int64(len(body))))
	return buffer.Bytes(), err
}

// reserveResponse reserves memory from the budget for a CouchDB response that the sidecar buffers,
// such as the stored document that a write replaces. The caller must read the body from the
// returned reader.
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

// reservingBody wraps a response body of unknown length, and reserves memory from the budget
// incrementally as the body is read.
type reservingBody struct {
	io.Reader
	reserve func(bytes int64) error
	// read is the number of bytes read so far, and reserved is the number of bytes that memory has
	// been reserved for.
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
