package audit

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/go-kivik/kivik/v4"

	"github.com/starintel/fencerider/couch/client"
)

// ReadDatabase reads audit events from a CouchDB database, one page at a time. Document IDs start
// with a timestamp, so the query can skip events from before the filter's Since time.
func (r *Reader) ReadDatabase(ctx context.Context, server client.Couch, database string) error {
	db := server.Kivik(maxResponse).DB(database)
	start := ""
	if !r.Filter.Since.IsZero() {
		// A document ID holds the time of the write, which is never earlier than the time of the
		// event. Starting at Since therefore can't skip a matching event.
		start = fmt.Sprintf("%016x", r.Filter.Since.UnixNano())
	}
	for {
		next, err := r.readPage(ctx, db, start)
		if err != nil || next == "" {
			return err
		}
		start = next
	}
}

// readPage reads one page of audit events, beginning at the document ID start. It returns the first
// ID of the next page, or "" if this was the last page.
func (r *Reader) readPage(ctx context.Context, db *kivik.DB, start string) (next string, err error) {
	rows := db.AllDocs(ctx, kivik.Params(map[string]any{"include_docs": true, "limit": pageSize + 1, "startkey": start}))
	defer func() { _ = rows.Close() }()
	for n := 0; rows.Next(); n++ {
		var doc json.RawMessage
		id, err := rows.ID()
		switch {
		case err != nil, rows.ScanDoc(&doc) != nil:
			return "", cmp.Or(ctx.Err(), errNoRows)
		case n == pageSize:
			next = id
		case !strings.HasPrefix(id, "_"): // skip design documents
			if err := r.handleLine(doc, id); err != nil {
				return "", err
			}
		}
	}
	if err := rows.Err(); err != nil {
		return "", databaseError("read from", err)
	}
	return next, nil
}
