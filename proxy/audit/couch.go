package audit

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/go-kivik/kivik/v4"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// A write to the audit database is attempted up to writeTries times if CouchDB, or a proxy in front
// of it, doesn't respond or returns a temporary error. Retries use exponential backoff, starting at
// writeBackoff.
const (
	writeTries   = 4
	writeBackoff = 100 * time.Millisecond
)

// maxResponse is the maximum size in bytes of a response from the audit database.
const maxResponse = 4 << 20

var (
	errNoRows  = errors.New("audit database returned an unexpected response instead of result rows")
	errRefused = errors.New("audit database refused an event; check its validation functions and write permissions")
)

// couchSink writes audit events to a CouchDB database, with one bulk request per batch.
type couchSink struct {
	server client.Couch
	db     *kivik.DB
	// timeout is the time limit for writing one batch, including retries.
	timeout time.Duration
}

// OpenCouch returns a sink that writes audit events to a CouchDB database. The sink doesn't connect
// until its first write, and creates the database if it doesn't exist. Closing the sink also closes
// server.
func OpenCouch(server client.Couch, database string) Sink {
	return &couchSink{server, server.Kivik(maxResponse).DB(database), 5 * time.Second}
}

// Name implements [Sink].
func (s *couchSink) Name() string { return "couchdb" }

// Write implements [Sink]. Each document ID starts with a timestamp, so that the database is sorted
// chronologically. If lines is empty, Write only ensures that the database exists.
func (s *couchSink) Write(lines [][]byte) error {
	ctx, cancel := context.WithTimeout(context.Background(), s.timeout)
	defer cancel()
	if len(lines) == 0 {
		return s.create(ctx)
	}
	docs := make([]any, 0, len(lines))
	for _, l := range lines {
		id := fmt.Sprintf("%016x-%s", time.Now().UnixNano(), strings.ToLower(rand.Text()))
		docs = append(docs, json.RawMessage(`{"_id":"`+id+`",`+string(l[1:])))
	}
	rows, err := s.db.BulkDocs(ctx, docs)
	tries := 1
	pauses := retry.Backoff{First: writeBackoff, Max: writeBackoff << writeTries}
	for ; tries < writeTries && isTemporary(err) && pauses.Wait(ctx); tries++ {
		rows, err = s.db.BulkDocs(ctx, docs)
	}
	if kivik.HTTPStatus(err) == http.StatusNotFound {
		if err := s.create(ctx); err != nil {
			return err
		}
		rows, err = s.db.BulkDocs(ctx, docs)
	}
	if err != nil {
		return databaseError("write to", err)
	}
	if len(rows) != len(docs) {
		return errNoRows
	}
	for _, r := range rows {
		// Document IDs are unique to each event, so a conflict on a retry means that an earlier try
		// already stored the event.
		if r.Rev == "" && (tries == 1 || kivik.HTTPStatus(r.Error) != http.StatusConflict) {
			return errRefused
		}
	}
	return nil
}

// isTemporary reports whether a failed CouchDB request is worth retrying. That includes requests
// that got no response, which kivik reports as status 502.
func isTemporary(err error) bool {
	status := kivik.HTTPStatus(err)
	return status == http.StatusTooManyRequests || status >= http.StatusInternalServerError
}

// databaseError returns the error for a failed request to the audit database. It includes the HTTP
// status but omits the response body.
func databaseError(doing string, err error) error {
	if status, _ := client.StatusAndReason(err); status != 0 {
		return fmt.Errorf("audit database returned HTTP status %d", status)
	}
	return fmt.Errorf("%s the audit database: %w", doing, err)
}

func (s *couchSink) create(ctx context.Context) error {
	err := s.db.Client().CreateDB(ctx, s.db.Name())
	switch status, _ := client.StatusAndReason(err); {
	case err == nil, status == http.StatusPreconditionFailed:
		return nil
	case status != 0:
		return fmt.Errorf("cannot create the audit database: CouchDB returned HTTP status %d", status)
	}
	return databaseError("write to", err)
}

// Close implements [Sink].
func (s *couchSink) Close() error {
	s.server.Close()
	return nil
}
