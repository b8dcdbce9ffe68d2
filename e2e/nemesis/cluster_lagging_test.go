//go:build cluster

package nemesis

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

const (
	// laggingSteps is the number of documents whose latest writes a node misses.
	laggingSteps = 40
	// missedOrigin is the token in the origin of those writes.
	missedOrigin = 5

	orderedPolicy = `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: storer}
rabbit: {acks: [{queue: "q_*", key: _id}]}
couch: {rules: [{database: "*", key: _id, origin: ordered}]}`
)

// balancer sends each request to the next node of CouchDB that is not in maintenance.
type balancer struct {
	w     *clusterWorld
	turns atomic.Uint32
	out   [clusterSize]atomic.Bool
}

func (b *balancer) route(r *httputil.ProxyRequest) {
	node := b.turns.Add(1) % clusterSize
	if b.out[node].Load() {
		node = (node + 1) % clusterSize
	}
	r.SetURL(&url.URL{Scheme: "http", Host: b.w.c.nodes["couchdb"][node].addr})
}

// without runs f while a node takes no writes.
func (b *balancer) without(node int, f func()) {
	b.out[node].Store(true)
	defer b.out[node].Store(false)
	b.w.configureCouchDB(node, "couchdb/maintenance_mode", "true")
	defer b.w.configureCouchDB(node, "couchdb/maintenance_mode", "false")
	f()
}

// configureCouchDB changes a setting of a running node.
func (w *clusterWorld) configureCouchDB(node int, setting, value string) {
	path := w.c.nodes["couchdb"][node].addr + "/_node/_local/_config/" + setting
	a := w.c.request(w.T.Context(), "admin", http.MethodPut, path, strconv.Quote(value))
	require.Equal(w.T, http.StatusOK, a.Code, a.Body)
}

// lacks reports whether the replica that answers first at a node lacks a revision. The request repairs nothing.
func (w *clusterWorld) lacks(node int, id, rev string) bool {
	path := w.c.nodes["couchdb"][node].addr + "/" + w.DB + "/_revs_diff"
	a := w.c.request(w.T.Context(), "admin", http.MethodPost, path, fmt.Sprintf(`{%q:[%q]}`, id, docwrite.HighRev))
	return a.Code == http.StatusOK && !strings.Contains(a.Body, rev)
}

// orderedWrite is a result that a job stores.
type orderedWrite struct {
	ID     string `json:"_id"`
	Rev    string `json:"_rev,omitempty"`
	Origin int    `json:"origin"`
	bulk   bool
}

// orderedWriter is a worker under "origin: ordered", with a sidecar and a queue of its own.
type orderedWriter struct {
	w               *clusterWorld
	database, queue string
	jobs            <-chan amqp091.Delivery
}

func (w *clusterWorld) newOrderedWriter(couchDB string) *orderedWriter {
	policy := filepath.Join(w.T.TempDir(), "policy.yaml")
	harness.MustWrite(w.T, policy, orderedPolicy)
	s := w.Start(cmp.Or(os.Getenv("FENCERIDER_TEST_NEMESIS_RELEASE"), "guarded"),
		"FENCERIDER_POLICY_FILE="+policy, "FENCERIDER_COUCHDB_HOSTS="+couchDB, "FENCERIDER_TTL_DEFAULT=1m")
	s.WaitReady()
	k := &orderedWriter{w: w, database: s.Couch + "/" + w.DB, queue: leaseclient.NewID("q")}
	_, err := w.Channel.QueueDeclare(k.queue, true, false, false, false, nil)
	require.NoError(w.T, err)
	w.T.Cleanup(func() { _, _ = w.Channel.QueueDelete(k.queue, false, false, false) })
	k.jobs, err = s.Worker().Channel.Consume(k.queue, "", false, false, false, false, nil)
	require.NoError(w.T, err)
	return k
}

// read reads a document through the sidecar, which may remember it.
func (k *orderedWriter) read(id string) {
	r, err := http.NewRequestWithContext(k.w.T.Context(), http.MethodGet, "http://"+k.database+"/"+id, nil)
	require.NoError(k.w.T, err)
	r.SetBasicAuth("worker", k.w.c.password)
	r.Header.Set("Accept", "application/json")
	_, err = k.w.Send(r)
	require.NoError(k.w.T, err)
}

// store runs the job of a write. It returns the new revision, or nothing for a conflict or a superseded result.
func (k *orderedWriter) store(x orderedWrite) string {
	t := k.w.T
	doc, _ := json.Marshal(x)
	stamp := amqp091.Table{"x-fence-lock-key": harness.Identity(t, "scanned").LockKey(), "x-fence-fencing-token": int64(x.Origin)}
	require.NoError(t, k.w.Channel.Publish("", k.queue, false, false, amqp091.Publishing{Headers: stamp, Body: doc}))
	job := harness.Receive(t, "a job", k.jobs)

	path, body := k.database, string(doc)
	if x.bulk {
		path, body = path+"/_bulk_docs", `{"docs":[`+body+`]}`
	}
	a := k.w.c.request(t.Context(), "worker", http.MethodPost, path, body)
	require.NoError(t, job.Ack(false))

	var row struct{ Rev, Error string }
	require.NoError(t, json.Unmarshal([]byte(strings.Trim(a.Body, "[]\n")), &row), a.Body)
	require.True(t, row.Rev != "" || row.Error == "conflict" || strings.Contains(a.Body, "superseded"), a.Body)
	return row.Rev
}

// lagging has a node miss the latest writes of a document, and return to the load balancer. One more write follows, which
// must be stored exactly if it has the right revision and a later origin. The seed chooses the node and the writes.
func (w *clusterWorld) lagging(seed uint64) {
	// Without internal replication, a node is catching up for as long as the test needs.
	for node := range clusterSize {
		w.configureCouchDB(node, "mem3/sync_frequency", "3600000")
		defer w.configureCouchDB(node, "mem3/sync_frequency", "500")
	}
	t, b := w.T, &balancer{w: w}
	front := httptest.NewServer(&httputil.ReverseProxy{Rewrite: b.route})
	t.Cleanup(front.Close)
	first, second := w.newOrderedWriter(front.Listener.Addr().String()), w.newOrderedWriter(front.Listener.Addr().String())
	random, lagged := rand.New(rand.NewPCG(seed, 1)), 0
	node := random.IntN(clusterSize)
	coin := func() bool { return random.IntN(2) == 0 }

	for step := range laggingSteps {
		id, old := fmt.Sprint("result", step), ""
		if coin() {
			old = first.store(orderedWrite{id, "", 1, coin()})
		}
		if coin() {
			second.read(id)
		}

		latest := old
		b.without(node, func() {
			for range 1 + random.IntN(2) {
				latest = first.store(orderedWrite{id, latest, missedOrigin, coin()})
				require.NotEmpty(t, latest)
			}
		})
		if w.lacks(node, id, latest) {
			lagged++
		}

		x := orderedWrite{id, []string{old, latest}[random.IntN(2)], missedOrigin - 1 + 2*random.IntN(2), coin()}
		made := second.store(x)
		assert.Equal(t, x.Rev == latest && x.Origin > missedOrigin, made != "", "whether %+v is stored over %s", x, latest)
		held := w.Direct(http.MethodGet, "/"+id+"?r=3", "", http.StatusOK).JSON()
		assert.Equal(t, cmp.Or(made, latest), held["_rev"], "the winner after %+v", x)
	}

	assert.Positive(t, lagged, "the node never lagged")
	assert.Empty(t, w.Quarantined())
	t.Logf("node %d showed an old state of %d of %d documents", node, lagged, laggingSteps)
}
