package registry

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// slowCouch is a CouchDB with one replica, in virtual time. It reads at once, and responds after a delay.
type slowCouch struct {
	delay        time.Duration
	refusesLists bool

	mu       sync.Mutex
	docs     map[string]document
	requests int
}

func (c *slowCouch) RoundTrip(req *http.Request) (*http.Response, error) {
	res := httptest.NewRecorder()
	res.Header().Set("Content-Type", "application/json")
	c.mu.Lock()
	c.requests++
	switch d, found := c.docs[strings.TrimPrefix(req.URL.Path, "/db/")]; {
	case found:
		res.Header().Set("ETag", `"1-a"`)
		_ = json.NewEncoder(res).Encode(d)
	case req.URL.Path != "/db/_all_docs":
		res.WriteHeader(http.StatusNotFound)
	case c.refusesLists:
		res.WriteHeader(http.StatusForbidden)
	default:
		var ids, rows []string
		_ = json.Unmarshal([]byte(req.URL.Query().Get("keys")), &ids)
		for _, id := range slices.DeleteFunc(ids, func(id string) bool { return c.docs[id].Token > 0 }) {
			rows = append(rows, fmt.Sprintf(`{"key":%q,"error":"not_found"}`, id))
		}
		_, _ = fmt.Fprintf(res, `{"rows":[%s]}`, strings.Join(rows, ","))
	}
	c.mu.Unlock()
	<-time.After(c.delay)
	answer := res.Result()
	answer.Request = req
	return answer, nil
}

// lookups runs lookups on a registry in a slowCouch.
type lookups struct {
	*Registry
	t     *testing.T
	couch *slowCouch
	group sync.WaitGroup
}

func newLookups(t *testing.T, couch *slowCouch) *lookups {
	t.Helper()
	couch.docs = map[string]document{}
	server := client.New(&url.URL{Scheme: "http", Host: "couch"}, client.Options{})
	r, err := Open(Options{Couch: server.WithMiddleware(func(http.RoundTripper) http.RoundTripper { return couch }), Database: "db", Namespace: "ns"})
	require.NoError(t, err)
	r.replicas.Store(1)
	return &lookups{Registry: r, t: t, couch: couch}
}

func (l *lookups) identity(key string) leaseclient.Identity {
	id, err := leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: key, ActorName: "a"}.Normalize()
	require.NoError(l.t, err)
	return id
}

// store gives a target an entry.
func (l *lookups) store(key string, token uint64) {
	l.couch.mu.Lock()
	defer l.couch.mu.Unlock()
	d := l.encodeEntry(leaseclient.Registered{Identity: l.identity(key), Token: token, LeaseID: "lease_a"}, "1-a")
	l.couch.docs[d.ID] = d
}

// start begins a lookup that must find a token, and returns when the lookup waits.
func (l *lookups) start(key string, token uint64) {
	id := l.identity(key)
	l.group.Go(func() {
		known, err := l.Lookup(l.t.Context(), id)
		assert.NoError(l.t, err, key)
		assert.Equal(l.t, token, known.Token, key)
		assert.Equal(l.t, id, known.Identity)
	})
	synctest.Wait()
}

func TestRealCouchDBReportsMissingEntries(t *testing.T) {
	server := client.New(leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL"), client.Options{})
	r, err := Open(Options{Couch: server, Database: strings.ToLower(leaseclient.NewID("r")), Namespace: "ns"})
	require.NoError(t, err)
	defer r.Close()
	require.NoError(t, r.Ready(t.Context()))
	defer func() { assert.NoError(t, r.client.DestroyDB(t.Context(), r.opts.Database)) }()
	_, err = r.client.DB(r.opts.Database).Put(t.Context(), "ns:known", struct{}{})
	require.NoError(t, err)

	missing := r.findMissing(t.Context(), []string{"ns:known", "ns:new"})

	assert.Equal(t, map[string]bool{"ns:known": false, "ns:new": true}, missing)
}

func TestLookupsThatArriveDuringAReadShareTheNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLookups(t, &slowCouch{delay: time.Millisecond})

		for i := range 1 + 2*maxSharedIDs {
			l.start(fmt.Sprint("new-", i), 0)
		}
		l.group.Wait()

		assert.Equal(t, 3, l.couch.requests, "one for the first lookup, and two full ones")
	})
}

func TestLookupSeesAnEntryThatWasWrittenDuringAnEarlierRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLookups(t, &slowCouch{delay: time.Millisecond})
		l.start("first", 0)
		l.start("late", 0)
		l.start("other", 0)
		<-time.After(l.couch.delay * 3 / 2) // the shared read of "late" and "other" is in flight

		l.store("late", 7)
		l.start("late", 7)
		l.start("other", 0)

		l.group.Wait()
	})
}

func TestLookupsReadByThemselvesIfTheSharedReadFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLookups(t, &slowCouch{delay: time.Millisecond, refusesLists: true})
		l.store("known", 7)

		l.start("first", 0)
		l.start("known", 7)
		l.start("new", 0)

		l.group.Wait()
	})
}

func TestSlowReadDelaysTheNextByNoMoreThanTheBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, start := newLookups(t, &slowCouch{delay: time.Second}), time.Now()

		l.start("first", 0)
		l.start("second", 0)
		l.group.Wait()

		assert.Equal(t, l.couch.delay+maxGatherWait, time.Since(start))
	})
}
