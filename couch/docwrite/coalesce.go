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

// minTimeToShare is the minimum time that a call must have left before its deadline to share a
// CouchDB request with other calls.
const minTimeToShare = 2 * time.Second

// nearDeadline reports whether ctx expires within minTimeToShare. Such a call must not share a
// request, because its deadline could abort the request for the other calls too.
func nearDeadline(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ok && time.Until(deadline) < minTimeToShare
}

// limitKey is the context key under which [WithLimit] stores its limit context.
type limitKey struct{}

// WithLimit returns a child of ctx that is also cancelled when limit is done. Use it for a timeout
// that can be extended, which a context deadline can't express. A write that is already in the
// commit log ignores the cancellation of ctx, but limit still interrupts it.
func WithLimit(ctx, limit context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.WithValue(ctx, limitKey{}, limit))
	stop := context.AfterFunc(limit, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// detached returns a context that retains the deadline or [WithLimit] limit of ctx, but isn't
// cancelled when the worker disconnects. An accepted write must be completed even if its worker is
// gone.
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

// winnerQuery holds the lookup of a document's winning revision that precedes a creation, together
// with the result.
type winnerQuery struct {
	*Write
	ctx context.Context //nolint:containedctx // the context of the waiting call
	// winner and err are the result of the lookup. If both are nil, the shared request gave no
	// answer and the caller must send its own. A shared request never sets err, so that an error
	// caused by one caller can't reach the others.
	winner *Document
	err    error
}

// winnerBeforeCreate reads the winning revision, if any, of a document that is about to be created.
// Concurrent lookups with the same credentials and database share one request.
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

// queryCoalesced runs a group of lookups. For a single lookup, it reads the document's winning
// revision. For several, it only identifies the documents that have never been written, and leaves
// the other lookups unanswered.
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

// creation holds a write that creates a document while it is being sent, and then CouchDB's
// response.
type creation struct {
	*Write
	ctx      context.Context //nolint:containedctx // the context of the waiting call
	doc      []byte
	response *Response
	// sendAlone is set when the creation must be sent in a request of its own.
	sendAlone bool
}

// perRequestHeaders lists tracing and correlation headers, which differ for every request. CouchDB
// ignores them, so they don't prevent requests from being combined.
var perRequestHeaders = []string{
	"Traceparent", "Tracestate", "Baggage", "X-Request-Id", "X-Correlation-Id",
	"B3", "X-B3-Traceid", "X-B3-Spanid", "X-B3-Parentspanid", "Uber-Trace-Id", "Sentry-Trace", "X-Amzn-Trace-Id", "X-Cloud-Trace-Context",
	"X-Datadog-Trace-Id", "X-Datadog-Parent-Id", "X-Datadog-Tags",
}

// create sends the stamped document doc, which has no revision. Concurrent creations with the same
// headers and database share one _bulk_docs request. It returns nil if no response arrived.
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

// responseTo returns CouchDB's response to a creation. If the creation was left out of the shared
// request or was refused there, responseTo first sends it in a request of its own.
func (w *Writer) responseTo(c *creation) *Response {
	if c.sendAlone {
		return w.put(c.ctx, c.Write, c.doc)
	}
	return c.response
}

// createCoalesced sends several creations in one _bulk_docs request and sets the response of each.
// A creation that CouchDB refuses is marked to be resent alone, so that its worker receives
// CouchDB's exact error and never an error caused by another document.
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

// shareHeaders copies the headers of a shared _bulk_docs response to the response for a single
// creation, except for Content-Length, Etag and Location.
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

// markNotSent records whether err shows that the writes' request failed before any of it was sent.
func markNotSent(err error, xs ...*Write) {
	_, notSent := errors.AsType[*client.NotSentError](err)
	for _, x := range xs {
		x.notSent = notSent
	}
}
