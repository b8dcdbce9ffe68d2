package couch

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/couch/client"
)

// slowWay counts the requests to CouchDB, and delays each, so that others can arrive in the
// meantime.
type slowWay struct {
	http.RoundTripper
	mu    sync.Mutex
	asked map[string]int
}

// RoundTrip implements [http.RoundTripper].
func (s *slowWay) RoundTrip(r *http.Request) (*http.Response, error) {
	kind := r.Method
	if i := strings.LastIndex(r.URL.Path, "/_"); i >= 0 {
		kind = r.URL.Path[i+1:]
	}
	s.mu.Lock()
	s.asked[kind]++
	s.mu.Unlock()
	// Without the delay CouchDB would answer too fast for requests to wait for each other.
	time.Sleep(10 * time.Millisecond) // stands for a slow CouchDB; no verdict waits for it
	return s.RoundTripper.RoundTrip(r)
}

// TestCreationsThatWaitAreCoalesced: each worker gets the answer that it would get if its document
// had been written alone.
func TestCreationsThatWaitAreCoalesced(t *testing.T) {
	way := client.NewTransport(client.Options{})
	t.Cleanup(way.CloseIdleConnections)
	counted := &slowWay{RoundTripper: way, asked: make(map[string]int)}
	s := newSetup(t, func(o *Options) { o.Upstream.Transport = counted })
	s.must(s.do("PUT", s.direct+"/"+s.db+"/_design/v", `{"validate_doc_update":"function(n) { if (n.no) throw({forbidden: 'not this one'}); if (n.bad) n.a.b.c; }"}`, nil), 201)
	s.must(s.do("PUT", s.direct+"/"+s.db+"/there", `{}`, nil), 201)
	alone := s.must(s.via("PUT", "/first", `{}`), 201)
	const n = 60
	answers := make([]reply, n)
	id := func(i int) string { return fmt.Sprintf("/d%d", i) }
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			switch i {
			case 20:
				answers[i] = s.via("PUT", "/there", `{"i":20}`)
			case 30:
				answers[i] = s.via("PUT", id(i), `{"no":1}`)
			case 40:
				answers[i] = s.via("PUT", id(i), `{"bad":1}`)
			default:
				// Every request has its own value in these headers.
				answers[i] = s.via("PUT", id(i), fmt.Sprintf(`{"i":%d}`, i), "Traceparent", fmt.Sprintf("00-%032x-%016x-01", i+1, i+1), "X-Request-Id", id(i))
			}
		})
	}
	wg.Wait()
	s.requireCommitsEnded()
	for i, a := range answers {
		switch i {
		case 20:
			s.must(a, 409)
		case 30:
			s.must(a, 403)
			assert.Equal(t, "not this one", a.member("reason"), a.body)
		case 40:
			s.must(a, 500)
			s.must(s.stored(id(i)), 404)
		default:
			s.must(a, 201)
			if got := s.must(s.stored(id(i)), 200); got.member("_rev") != a.member("rev") || !strings.Contains(got.body, fmt.Sprintf(`"i":%d`, i)) {
				t.Errorf("answered %s, stored %s", a.body, got.body)
			}
			for name := range alone.header {
				if a.header.Get(name) == "" {
					t.Errorf("%s: no header %s", id(i), name)
				}
			}
			if want := strings.ReplaceAll(alone.header.Get("Location"), "/first", id(i)); a.header.Get("Location") != want {
				t.Errorf("Location %s, want %s", a.header.Get("Location"), want)
			}
			if want := `"` + a.member("rev") + `"`; a.header.Get("Etag") != want {
				t.Errorf("Etag %s, want %s", a.header.Get("Etag"), want)
			}
		}
	}
	if writes := counted.asked["PUT"] + counted.asked["_bulk_docs"]; writes > n/2 {
		t.Errorf("%d documents cost %v", n, counted.asked)
	}
	if counted.asked["_revs_diff"]+counted.asked["GET"] > n/2 {
		t.Errorf("%d documents cost %v", n, counted.asked)
	}
}

// TestCreationWithAMadeUpIDNeedsNoRead: nobody else can have created the document, and CouchDB has
// just let its worker use the database.
func TestCreationWithAMadeUpIDNeedsNoRead(t *testing.T) {
	t.Parallel()
	way := client.NewTransport(client.Options{})
	t.Cleanup(way.CloseIdleConnections)
	counted := &slowWay{RoundTripper: way}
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
