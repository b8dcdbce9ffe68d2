package audit

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence/nodes"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// CouchOptions configure a database of events.
type CouchOptions struct {
	// URL is the server's, with credentials.
	URL *url.URL
	// Hosts are the nodes of a cluster, "host:port", the preferred one first; empty
	// means the host of URL.
	Hosts []string
	// Lifetime is how long a connection is used for new requests; [nodes.DefaultLifetime].
	Lifetime time.Duration
	// TLS is used for https.
	TLS *tls.Config
	// Database is made when it is not there.
	Database string
	// Timeout bounds one write; 5 s.
	Timeout time.Duration
}

// A write is sent up to writeTries times where CouchDB, or a proxy in front of it, gives no answer
// or one that may be another a moment later. The first pause is writePause, and each one is twice
// the last.
const (
	writeTries = 4
	writePause = 100 * time.Millisecond
)

// couchSink writes events to a database, a batch in one request.
type couchSink struct {
	opts   CouchOptions
	client *http.Client
}

// OpenCouch opens a database of events. It does not connect.
func OpenCouch(o CouchOptions) Sink {
	if o.Timeout <= 0 {
		o.Timeout = 5 * time.Second
	}
	return newCouchSink(o)
}

// newCouchSink returns the way to a database, for writing and for reading.
func newCouchSink(o CouchOptions) *couchSink {
	return &couchSink{opts: o, client: &http.Client{Transport: nodes.NewTransport(nodes.TransportOptions{Hosts: o.Hosts, TLS: o.TLS, Lifetime: o.Lifetime, MaxConns: 2})}}
}

// Name implements [Sink].
func (s *couchSink) Name() string { return "couchdb" }

// Write implements [Sink]. Ids are made here and begin with the time, so that the
// database is in order. Writing nothing makes sure that the database is there.
func (s *couchSink) Write(lines [][]byte) error {
	ctx, cancel := context.WithTimeout(context.Background(), s.opts.Timeout)
	defer cancel()
	if len(lines) == 0 {
		return s.create(ctx)
	}
	docs := make([]json.RawMessage, 0, len(lines))
	for _, l := range lines {
		id := fmt.Sprintf("%016x-%s", time.Now().UnixNano(), strings.ToLower(rand.Text()))
		docs = append(docs, json.RawMessage(`{"_id":"`+id+`",`+string(l[1:])))
	}
	body, err := json.Marshal(map[string]any{"docs": docs})
	if err != nil {
		return fmt.Errorf("encode audit events: %w", err)
	}
	status, answer, err := s.send(ctx, http.MethodPost, "_bulk_docs", body)
	tries := 1
	pauses := retry.Backoff{First: writePause, Max: writePause << writeTries}
	for ; tries < writeTries && (err != nil || mayPass(status)) && pauses.Wait(ctx); tries++ {
		status, answer, err = s.send(ctx, http.MethodPost, "_bulk_docs", body)
	}
	if err == nil && status == http.StatusNotFound {
		if err = s.create(ctx); err == nil {
			status, answer, err = s.send(ctx, http.MethodPost, "_bulk_docs", body)
		}
	}
	if err != nil {
		return err
	}
	if status != http.StatusCreated && status != http.StatusAccepted {
		return fmt.Errorf("audit database answered %d", status)
	}
	var rows []struct {
		Rev   string `json:"rev"`
		Error string `json:"error"`
	}
	if err := json.Unmarshal(answer, &rows); err != nil || len(rows) != len(docs) {
		return errors.New("audit database answered something else than rows")
	}
	for _, r := range rows {
		// Each event has an id of its own. Where a repetition finds that id taken, an earlier try
		// has kept the event.
		if r.Rev == "" && (tries == 1 || r.Error != "conflict") {
			return fmt.Errorf("audit database refused an event: %.64q", r.Error)
		}
	}
	return nil
}

// mayPass reports whether the same request may succeed a moment after an answer with this status.
func mayPass(status int) bool {
	return status == http.StatusTooManyRequests || status >= http.StatusInternalServerError
}

// create makes the database.
func (s *couchSink) create(ctx context.Context) error {
	status, _, err := s.send(ctx, http.MethodPut, "", nil)
	if err != nil {
		return err
	}
	if status >= 300 && status != http.StatusPreconditionFailed {
		return fmt.Errorf("audit database cannot be made: the server answered %d", status)
	}
	return nil
}

// send makes one request.
func (s *couchSink) send(ctx context.Context, method, path string, body []byte) (int, []byte, error) {
	path, query, _ := strings.Cut(path, "?")
	u := s.opts.URL.JoinPath(s.opts.Database, path)
	u.RawQuery = query
	user := u.User
	u.User = nil
	r, err := http.NewRequestWithContext(ctx, method, u.String(), bytes.NewReader(body))
	if err != nil {
		return 0, nil, errors.New("audit database: cannot make a request")
	}
	if user != nil {
		password, _ := user.Password()
		r.SetBasicAuth(user.Username(), password)
	}
	r.Header.Set("Content-Type", "application/json")
	res, err := s.client.Do(r)
	if err != nil {
		return 0, nil, fmt.Errorf("write to the audit database: %w", err)
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(io.LimitReader(res.Body, 4<<20))
	if err != nil {
		return 0, nil, fmt.Errorf("read from the audit database: %w", err)
	}
	return res.StatusCode, b, nil
}

// Close implements [Sink].
func (s *couchSink) Close() error {
	s.client.CloseIdleConnections()
	return nil
}
