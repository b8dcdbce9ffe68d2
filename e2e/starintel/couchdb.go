package starintel

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
)

// statusError is the HTTP status code of a failed CouchDB request.
type statusError int

func (e statusError) Error() string { return http.StatusText(int(e)) }

const (
	errForbidden = statusError(http.StatusForbidden)
	errNotFound  = statusError(http.StatusNotFound)
	errConflict  = statusError(http.StatusConflict)
)

// Database is a client for one CouchDB database.
type Database struct {
	URL  string
	HTTP *http.Client
}

// read returns the document with the given ID, or the zero value if the document doesn't exist.
// Like the real StarIntel server, it doesn't URL-escape the ID.
func read[Doc stored](ctx context.Context, db Database, id string) (doc Doc, err error) {
	body, err := db.request(ctx, http.MethodGet, "/"+id, nil)
	if errors.Is(err, errNotFound) {
		return doc, nil
	}
	if err == nil {
		err = json.Unmarshal(body, &doc)
	}
	return doc, err
}

func write[Doc stored](ctx context.Context, db Database, doc Doc) error {
	body, err := json.Marshal(doc)
	if err == nil {
		_, err = db.request(ctx, http.MethodPost, "", body)
	}
	return err
}

// change reads a document, passes it to edit, and writes it back if edit reports a change. After a
// revision conflict it starts over, for up to eight attempts.
func change[Doc stored](ctx context.Context, db Database, id string, edit func(*Doc) (changed bool, err error)) (doc Doc, err error) {
	const attempts = 8
	for range attempts {
		if doc, err = read[Doc](ctx, db, id); err != nil {
			return doc, err
		}
		if changed, err := edit(&doc); err != nil || !changed {
			return doc, err
		}
		if err = write(ctx, db, doc); !errors.Is(err, errConflict) {
			break
		}
	}
	return doc, err
}

// request sends an HTTP request to CouchDB and returns the response body. path is appended to the
// database's URL.
func (db Database) request(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	r, err := http.NewRequestWithContext(ctx, method, db.URL+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Accept", jsonType)
	r.Header.Set("Content-Type", jsonType)
	res, err := db.HTTP.Do(r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = res.Body.Close() }()
	answer, err := io.ReadAll(res.Body)
	if res.StatusCode >= http.StatusMultipleChoices {
		return nil, fmt.Errorf("%s %s: %w: %s", method, r.URL.Path, statusError(res.StatusCode), answer)
	}
	return answer, err
}
