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

// A write is sent up to writeTries times if CouchDB, or a proxy in front of it, gives no response or a temporary error.
// The first pause is writeBackoff, and each one is twice the last.
const (
	writeTries   = 4
	writeBackoff = 100 * time.Millisecond
)

// maxResponse bounds a response of the database.
const maxResponse = 4 << 20

var (
	errNoRows  = errors.New("audit database answered something else than rows")
	errRefused = errors.New("audit database refused an event; check its validation functions and who may write to it")
)

// couchSink writes events to a database, a batch in one request.
type couchSink struct {
	server client.Couch
	db     *kivik.DB
	// timeout bounds one write.
	timeout time.Duration
}

// OpenCouch opens a database of events, which is created when it is missing. The sink does not connect yet, and closes the
// client when it is closed.
func OpenCouch(server client.Couch, database string) Sink {
	return &couchSink{server, server.Kivik(maxResponse).DB(database), 5 * time.Second}
}

// Name implements [Sink].
func (s *couchSink) Name() string { return "couchdb" }

// Write implements [Sink]. Ids are made here and begin with the time, so that the
// database is in order. Writing nothing makes sure that the database is there.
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
		// Each event has an id of its own. Where a repetition finds that id taken, an earlier try
		// has kept the event.
		if r.Rev == "" && (tries == 1 || kivik.HTTPStatus(r.Error) != http.StatusConflict) {
			return errRefused
		}
	}
	return nil
}

// isTemporary reports whether an error may be temporary. kivik gives a missing response the status 502.
func isTemporary(err error) bool {
	status := kivik.HTTPStatus(err)
	return status == http.StatusTooManyRequests || status >= http.StatusInternalServerError
}

// databaseError describes a failed request without the text of the server's response.
func databaseError(doing string, err error) error {
	if status, _ := client.StatusAndReason(err); status != 0 {
		return fmt.Errorf("audit database answered %d", status)
	}
	return fmt.Errorf("%s the audit database: %w", doing, err)
}

func (s *couchSink) create(ctx context.Context) error {
	err := s.db.Client().CreateDB(ctx, s.db.Name())
	switch status, _ := client.StatusAndReason(err); {
	case err == nil, status == http.StatusPreconditionFailed:
		return nil
	case status != 0:
		return fmt.Errorf("audit database cannot be created: the server answered %d", status)
	}
	return databaseError("write to", err)
}

// Close implements [Sink].
func (s *couchSink) Close() error {
	s.server.Close()
	return nil
}
