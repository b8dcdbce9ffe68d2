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

// ReadDatabase reads the events of a database, page by page. The ids begin with the time, so it asks only for the times that the filter
// wants.
func (r *Reader) ReadDatabase(ctx context.Context, server client.Couch, database string) error {
	db := server.Kivik(maxResponse).DB(database)
	start := ""
	if !r.Filter.Since.IsZero() {
		// An event is written some time after it happened, never before.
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

// readPage reads the events from the id start on. It returns the first id of the next page, which is empty behind the last event.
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
		case !strings.HasPrefix(id, "_"): // not a design document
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
