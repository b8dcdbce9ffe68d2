package audit

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestEventIsStoredOnceWhenResponseIsLost has a proxy that loses the answers to the first two
// writes of events: the one before it passes the write on, and the one after.
func TestEventIsStoredOnceWhenResponseIsLost(t *testing.T) {
	server := leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL")
	to := *server
	to.User = nil
	pass := httputil.NewSingleHostReverseProxy(&to)
	var writes atomic.Int32
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/_bulk_docs") {
			switch writes.Add(1) {
			case 1:
				w.WriteHeader(http.StatusBadGateway)
				return
			case 2:
				pass.ServeHTTP(httptest.NewRecorder(), r)
				w.WriteHeader(http.StatusBadGateway)
				return
			}
		}
		pass.ServeHTTP(w, r)
	}))
	defer front.Close()
	via, err := url.Parse(front.URL)
	require.NoError(t, err)
	via.User = server.User
	s := OpenCouch(client.New(via, client.Options{}), "audit"+strings.TrimPrefix(leaseclient.NewID(""), "_")).(*couchSink)
	s.timeout = 10 * time.Second
	defer s.Close()
	require.NoError(t, s.create(t.Context()))
	defer s.db.Client().DestroyDB(t.Context(), s.db.Name())
	require.NoError(t, s.Write([][]byte{[]byte(`{"event":1}`)}))
	about, err := s.db.Stats(t.Context())
	require.NoError(t, err)
	assert.EqualValues(t, 1, about.DocCount, "events in the database")
	if n := writes.Load(); n != 3 {
		t.Errorf("%d writes", n)
	}
}

func TestDatabaseErrorOmitsResponseBody(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusCreated)
		_, _ = w.Write([]byte(`[{"id":"1","error":"forbidden","reason":"a text of the validation function"}]`))
	}))
	defer server.Close()
	s := OpenCouch(client.New(&url.URL{Scheme: "http", Host: server.Listener.Addr().String()}, client.Options{}), "audit")
	defer s.Close()
	err := s.Write([][]byte{[]byte(`{"event":1}`)})
	require.ErrorContains(t, err, "refused an event")
	assert.NotContains(t, err.Error(), "a text of", "the error")
}
