package docwrite

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/failpoint"
)

// minTimeToShare is the least time that a call must have left to share a request with others.
const minTimeToShare = 2 * time.Second

// nearDeadline reports whether a call has less than minTimeToShare left. Its deadline would cut a shared request short.
func nearDeadline(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ok && time.Until(deadline) < minTimeToShare
}

// limitKey is the key of the context of [WithLimit].
type limitKey struct{}

// WithLimit returns a context whose writes end with limit, also after they are accepted. It is for a time limit
// that can move, and so is no deadline.
func WithLimit(ctx, limit context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.WithValue(ctx, limitKey{}, limit))
	stop := context.AfterFunc(limit, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// detached returns a context with the same deadline that is not cancelled with the worker's connection. An accepted
// write must go on after the worker has disconnected.
func detached(ctx context.Context) (context.Context, context.CancelFunc) {
	if limit, ok := ctx.Value(limitKey{}).(context.Context); ok {
		return WithLimit(context.WithoutCancel(ctx), limit)
	}
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(context.WithoutCancel(ctx))
	}
	return context.WithDeadline(context.WithoutCancel(ctx), deadline)
}

// winnerQuery is the lookup of the winner before a creation, with its result.
type winnerQuery struct {
	*Write
	ctx context.Context //nolint:containedctx // the context of the waiting call
	// winner and err are both nil if the call must send its own request. An error that one call has caused must not reach
	// the others.
	winner *Document
	err    error
}

// winnerBeforeCreate reads the winner of a document that is to be created. Concurrent lookups of the same worker share a
// request.
func (w *Writer) winnerBeforeCreate(ctx context.Context, x *Write) (*Document, error) {
	q := &winnerQuery{Write: x, ctx: ctx}
	if !nearDeadline(ctx) {
		w.winnerQueries.Do(shareKey{Database: x.Database, Header: headerDigest(x.Login)}, q, len(x.ID), w.queryCoalesced)
	}
	if q.winner == nil && q.err == nil {
		w.queryCoalesced([]*winnerQuery{q})
	}
	if q.err == nil {
		w.Cache.recordAccess(x.Database, x.Login)
	}
	return q.winner, q.err
}

// queryCoalesced reads the leaves of one document, or finds out which of several have never been written.
func (w *Writer) queryCoalesced(group []*winnerQuery) {
	first := group[0]
	if len(group) == 1 {
		first.winner, first.err = w.Client.winnerOfLeaves(first.ctx, first.Database, first.ID, first.StampPath, first.Login)
		return
	}
	ctx, cancel := detached(first.ctx)
	defer cancel()
	ids := make([]string, len(group))
	for i, q := range group {
		ids[i] = q.ID
	}
	if w.Client.layoutOf(ctx, w.Cache, first.Database, first.Login).nodes != 1 {
		neverWritten, _ := w.Client.readByQuorum(ctx, w.Cache, first.Database, ids, "", first.Login)
		for _, q := range group {
			q.winner = neverWritten[q.ID]
		}
		return
	}
	found, _ := w.Client.leafRevisions(ctx, first.Database, ids, first.Login)
	for _, q := range group {
		if revs, known := found[q.ID]; known && len(revs) == 0 {
			q.winner = &Document{}
		}
	}
}

// creation is a write of a new document that is being sent, with its response.
type creation struct {
	*Write
	ctx      context.Context //nolint:containedctx // the context of the waiting call
	doc      []byte
	response *Response
	// sendAlone is set when the creation must be sent in a request of its own.
	sendAlone bool
}

// perRequestHeaders are headers that identify a single request. CouchDB does not read them.
var perRequestHeaders = []string{
	"Traceparent", "Tracestate", "Baggage", "X-Request-Id", "X-Correlation-Id",
	"B3", "X-B3-Traceid", "X-B3-Spanid", "X-B3-Parentspanid", "Uber-Trace-Id", "Sentry-Trace", "X-Amzn-Trace-Id", "X-Cloud-Trace-Context",
	"X-Datadog-Trace-Id", "X-Datadog-Parent-Id", "X-Datadog-Tags",
}

// create sends a stamped creation. Concurrent creations of the same worker share a request. The result is nil if no
// response arrived.
func (w *Writer) create(ctx context.Context, x *Write, doc []byte) *Response {
	ctx, cancel := detached(ctx)
	defer cancel()
	if len(x.Query) > 0 || x.Deletes || nearDeadline(ctx) || strings.HasPrefix(x.ID, "_design/") {
		return w.put(ctx, x, doc)
	}
	c := &creation{Write: x, ctx: ctx, doc: doc}
	w.creations.Do(shareKey{Database: x.Database, Header: headerDigest(x.Header)}, c, len(doc), func(group []*creation) {
		if len(group) == 1 {
			group[0].response = w.put(group[0].ctx, group[0].Write, group[0].doc)
			return
		}
		header := x.Header.Clone()
		for _, name := range perRequestHeaders {
			header.Del(name)
		}
		w.createCoalesced(header, group)
	})
	return w.responseTo(c)
}

// responseTo returns the response to a creation. If the shared request has no usable result for it, the creation is
// sent again by itself.
func (w *Writer) responseTo(c *creation) *Response {
	if c.sendAlone {
		return w.put(c.ctx, c.Write, c.doc)
	}
	return c.response
}

// createCoalesced sends creations in one request, and sets the response of each. A creation that CouchDB refuses is
// sent again by itself. So each worker gets CouchDB's exact error, and never the error of another document.
func (w *Writer) createCoalesced(header http.Header, group []*creation) {
	var sent []*creation
	var xs []*Write
	var ids []string
	var docs [][]byte
	for _, c := range group {
		c.sendAlone = c.Accepted.Late() || slices.Contains(ids, c.ID)
		if c.sendAlone {
			continue
		}
		sent, ids, xs, docs = append(sent, c), append(ids, c.ID), append(xs, c.Write), append(docs, c.doc)
	}
	if len(sent) == 0 {
		return
	}
	res := w.Client.PostMany(sent[0].ctx, sent[0].Database, header, xs, fmt.Appendf(nil, `{"docs":[%s]}`, bytes.Join(docs, []byte(","))))
	for i, a := range RowResponses(res, ids) {
		switch c := sent[i]; ClassifyResponse(a) {
		case Done, MissedQuorum:
			rev, _ := revisionIn(a.Body)
			c.response = w.savedResponse(c.Write, rev)
			c.response.Status = a.Status
			shareHeaders(c.response, res)
		case Conflict:
			c.response = &Response{a.Status, responseHeader(), fmt.Appendf(nil, "{\"error\":%q,\"reason\":%q}\n", ErrConflict.Name, ErrConflict.Reason)}
			shareHeaders(c.response, res)
		case Refused, Failed, LoginRefused:
			c.sendAlone = true
		case DatabaseMissing, Busy:
			c.response = &Response{a.Status, a.Header.Clone(), a.Body}
		case InDoubt:
		}
	}
}

// shareHeaders copies the headers of a shared request's response to the response for one creation.
func shareHeaders(one, group *Response) {
	for name, values := range group.Header {
		if name != "Content-Length" && name != "Etag" && name != "Location" {
			one.Header[name] = values
		}
	}
}

// put sends a stamped document in a request of its own. The result is nil if no response arrived.
func (w *Writer) put(ctx context.Context, x *Write, doc []byte) *Response {
	in := func() io.Reader {
		return &DeadlineBody{Accepted: []*fence.Accepted{x.Accepted}, R: bytes.NewReader(doc)}
	}
	a, err := w.Client.Put(ctx, x.Database, x.ID, x.Header, in, int64(len(doc)), x.Query...)
	failpoint.Hit("couch.after-effect")
	if err != nil {
		markNotSent(err, x)
		return nil
	}
	return a
}

// markNotSent marks writes whose request has failed before its first byte.
func markNotSent(err error, xs ...*Write) {
	_, notSent := errors.AsType[*client.NotSentError](err)
	for _, x := range xs {
		x.notSent = notSent
	}
}
