package couch

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// recordingTransport counts the requests to CouchDB, and keeps the bodies of those that several documents can share.
type recordingTransport struct {
	http.RoundTripper
	mu     sync.Mutex
	asked  map[string]int
	shared []string
}

// RoundTrip implements [http.RoundTripper].
func (s *recordingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	kind := r.Method
	if i := strings.LastIndex(r.URL.Path, "/_"); i >= 0 {
		kind = r.URL.Path[i+1:]
	}
	var body []byte
	if kind == "_bulk_docs" || kind == "_revs_diff" {
		defer r.Body.Close()
		var err error
		if body, err = io.ReadAll(r.Body); err != nil {
			return nil, fmt.Errorf("record %s: %w", kind, err)
		}
		r = r.Clone(r.Context())
		r.Body = io.NopCloser(bytes.NewReader(body))
	}
	s.mu.Lock()
	s.asked[kind]++
	s.shared = append(s.shared, string(body))
	s.mu.Unlock()
	return s.RoundTripper.RoundTrip(r)
}

// carried reports whether one request has had a text at least n times.
func (s *recordingTransport) carried(text string, n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.shared, func(body string) bool { return strings.Count(body, text) >= n })
}

// TestCreationsThatWaitAreCoalesced: each worker gets the answer that it would get if its document had been written alone.
// Timing decides which creations meet, so bursts repeat until each kind has shared a request. Package docwrite counts the
// requests, in virtual time.
func TestCreationsThatWaitAreCoalesced(t *testing.T) {
	way := client.NewTransport(client.Options{})
	t.Cleanup(way.CloseIdleConnections)
	recorded := &recordingTransport{RoundTripper: way, asked: make(map[string]int)}
	s := newSetup(t, func(o *Options) { o.Upstream.Transport = recorded })
	const validation = `{"validate_doc_update":"function(n) { if (n.no) throw({forbidden: 'not this one'}); if (n.bad) n.a.b.c; }"}`
	s.must(s.do("PUT", s.direct+"/"+s.db+"/_design/v", validation, nil), 201)
	s.must(s.do("PUT", s.direct+"/"+s.db+"/there", `{}`, nil), 201)
	alone := s.must(s.via("PUT", "/first", `{}`), 201)

	bursts := 0
	for body, status := range map[string]int{`{"no":1}`: 403, `{"bad":1}`: 500} {
		leasetest.Eventually(t, body+" shares a request, and so do two lookups", func() bool {
			bursts++
			s.createsAtOnce(fmt.Sprintf("/burst%d-", bursts), alone, body, status)
			return recorded.carried(strings.Trim(body, "{}"), 1) && recorded.carried(docwrite.HighRev, 2)
		})
	}
}

// createsAtOnce creates 20 documents beside one that exists, and one that CouchDB refuses with a status. It checks each answer.
func (s *setup) createsAtOnce(prefix string, alone reply, refusedBody string, status int) {
	t := s.t
	var existing, refused reply
	answers := make([]reply, 20)
	var wg sync.WaitGroup
	for i := range answers {
		if i == len(answers)/2 {
			wg.Go(func() { existing = s.via("PUT", "/there", `{"i":0}`) })
			wg.Go(func() { refused = s.via("PUT", prefix+"refused", refusedBody) })
		}
		wg.Go(func() {
			// Every request has its own value in these headers.
			id, trace := fmt.Sprint(prefix, i), fmt.Sprintf("00-%032x-%016x-01", i+1, i+1)
			answers[i] = s.via("PUT", id, fmt.Sprintf(`{"i":%d}`, i), "Traceparent", trace, "X-Request-Id", id)
		})
	}
	wg.Wait()
	s.requireCommitsEnded()

	s.must(existing, 409)
	s.must(refused, status)
	s.must(s.stored(prefix+"refused"), 404)
	if status == 403 {
		assert.Equal(t, "not this one", refused.member("reason"), refused.body)
	}
	for i, a := range answers {
		id := fmt.Sprint(prefix, i)
		s.must(a, 201)
		stored := s.must(s.stored(id), 200)
		assert.Equal(t, stored.member("_rev"), a.member("rev"))
		assert.Contains(t, stored.body, fmt.Sprintf(`"i":%d`, i))
		for name := range alone.header {
			assert.NotEmpty(t, a.header.Get(name), "%s: header %s", id, name)
		}
		assert.Equal(t, strings.ReplaceAll(alone.header.Get("Location"), "/first", id), a.header.Get("Location"))
		assert.Equal(t, `"`+a.member("rev")+`"`, a.header.Get("Etag"))
	}
}

// TestCreationWithAGeneratedIDNeedsNoRead: nobody else can have created the document, and CouchDB has
// just let its worker use the database.
func TestCreationWithAGeneratedIDNeedsNoRead(t *testing.T) {
	t.Parallel()
	way := client.NewTransport(client.Options{})
	t.Cleanup(way.CloseIdleConnections)
	counted := &recordingTransport{RoundTripper: way}
	s := newSetup(t, func(o *Options) { o.Upstream.Transport = counted })
	for _, c := range []struct {
		name, path, body string
		header           []string
		code             int
		looks, writes    int
	}{
		{"the first one of a login", "", `{}`, nil, 201, 1, 1},
		{"the next one", "", `{}`, nil, 201, 0, 1},
		{"several", "/_bulk_docs", `{"docs":[{},{}]}`, nil, 201, 0, 1},
		{"one with an id", "", `{"_id":"a"}`, nil, 201, 1, 1},
		{"several with ids", "/_bulk_docs", `{"docs":[{"_id":"b"},{}]}`, nil, 201, 1, 1},
		{"one that may be sent again", "", `{}`, []string{"Idempotency-Key", "k"}, 201, 1, 1},
		{"another login", "", `{}`, []string{"Authorization", "Basic ZXZlOng="}, 401, 1, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			counted.asked = make(map[string]int)
			s.must(s.via("POST", c.path, c.body, c.header...), c.code)
			if looks, writes := counted.asked["_revs_diff"]+counted.asked["GET"], counted.asked["PUT"]+counted.asked["_bulk_docs"]; looks != c.looks || writes != c.writes {
				t.Errorf("%v, want %d looks and %d writes", counted.asked, c.looks, c.writes)
			}
		})
	}
	s.requireCommitsEnded()
}
