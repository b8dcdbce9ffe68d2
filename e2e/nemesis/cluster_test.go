//go:build cluster

package nemesis

import (
	"context"
	"crypto/rand"
	"net/http"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const (
	// progressTime is the time of docs/guarantees.md: a holder writes this long after a direct client can.
	progressTime = 30 * time.Second
	// clusterTTL is the time of leases. A successor becomes the holder this long after a sidecar has died.
	clusterTTL = 6 * time.Second
)

// clusterServers are the servers whose nodes fail.
var clusterServers = []string{"rabbitmq", "couchdb", "valkey"}

// TestCluster starts the clusters once, for the handover tests, the queue workers and every seed of the nemesis.
func TestCluster(t *testing.T) {
	var seeds []uint64
	for word := range strings.FieldsSeq(strings.ReplaceAll(os.Getenv("FENCERIDER_TEST_SEEDS"), ",", " ")) {
		seed, err := strconv.ParseUint(word, 10, 64)
		if err != nil {
			t.Fatalf("the seed %q is no whole number from 0 on", word)
		}
		seeds = append(seeds, seed)
	}
	if len(seeds) == 0 {
		t.Fatal("FENCERIDER_TEST_SEEDS is not set; `make test-cluster` runs this test")
	}
	harness.Binary(t, "guarded")
	c := startClusters(t)
	for _, server := range clusterServers {
		t.Run("handover/"+server, func(t *testing.T) { c.newWorld(t).handover(server) })
	}
	t.Run("jobs", func(t *testing.T) { c.newWorld(t).queueWorkers() })
	for _, seed := range seeds {
		t.Run("nemesis/lagging-"+strconv.FormatUint(seed, 10), func(t *testing.T) { c.newWorld(t).lagging(seed) })
		t.Run("nemesis/"+strconv.FormatUint(seed, 10), func(t *testing.T) { c.newWorld(t).nemesis(seed) })
	}
}

// clusterWorld is a world on the clusters. Its sidecars and workers log in as the shipped users.
type clusterWorld struct {
	*harness.World
	c *clusters
}

// newWorld creates a world with the default arrival bound. All nodes run again when its test has ended.
func (c *clusters) newWorld(t *testing.T) *clusterWorld {
	w := harness.NewWorld(t)
	t.Cleanup(func() { c.heal(t) })
	c.setUp(t, "couchdb", w.DB)
	w.Settings = []string{
		"FENCERIDER_COUCHDB_URL=" + c.url("http", "fencerider", w.Couch.Host), "FENCERIDER_AMQP_URL=" + c.url("amqp", "fencerider", w.AMQP.Host),
		"FENCERIDER_ARRIVAL_BOUND=5s", "FENCERIDER_SWEEP_INTERVAL=5s", "FENCERIDER_TTL_DEFAULT=" + clusterTTL.String(), "FENCERIDER_LOG_LEVEL=warn",
	}
	return &clusterWorld{w, c}
}

// at returns the settings of a sidecar that prefers a node.
func (w *clusterWorld) at(node int) []string {
	return []string{"FENCERIDER_COUCHDB_HOSTS=" + w.c.hosts("couchdb", node), "FENCERIDER_AMQP_HOSTS=" + w.c.hosts("rabbitmq", node)}
}

// fail kills or freezes a node, of Valkey the primary, and calls then. It returns when a new direct
// client can write through each of the other nodes.
func (w *clusterWorld) fail(server string, node int, sig syscall.Signal, then func()) {
	w.T.Helper()
	if server == "valkey" {
		leasetest.Eventually(w.T, "Valkey has a primary", func() bool { node = w.c.primary(2, -1); return node >= 0 })
	}
	w.c.nodes[server][node].signal(sig)
	then()
	start := time.Now()
	for i, n := range w.c.nodes[server] {
		leasetest.EventuallyIn(w.T, nodeStart, "a direct client writes to "+server, func() bool {
			ctx, cancel := context.WithTimeout(w.T.Context(), 5*time.Second)
			defer cancel()
			switch {
			case i == node:
				return true
			case server == "valkey":
				return w.c.primary(1, node) >= 0
			case server == "couchdb":
				return w.c.request(ctx, "worker", http.MethodPost, n.addr+"/"+w.DB, "{}").Code == http.StatusCreated
			}
			p := w.publisher(n.addr)
			defer p.close()
			return p.publish(ctx, amqp091.Publishing{Type: "direct"})
		})
	}
	w.T.Logf("%s node %d of %s is %v; direct clients write after %.1f s", start.UTC().Format(time.TimeOnly), node, server, sig, time.Since(start).Seconds())
}

// progress fails the test unless a condition holds within a time.
func (w *clusterWorld) progress(limit time.Duration, what string, done func() bool) {
	w.T.Helper()
	start := time.Now()
	leasetest.EventuallyIn(w.T, limit, what, done)
	took := time.Since(start)
	if w.T.Logf("%s after another %.1f s", what, took.Seconds()); took > limit {
		w.T.Errorf("%s later than after %v", what, limit)
	}
}

// fenced heals the clusters, and returns the messages that came through sidecars.
func (w *clusterWorld) fenced() (out []amqp091.Delivery) {
	w.c.heal(w.T)
	leasetest.Eventually(w.T, "the commit log is empty", func() bool { return w.OpenCommitCount(harness.Identity(w.T, "target")) == 0 })
	w.UseBroker(&harness.DedicatedBroker{URL: w.AMQP})
	for _, m := range w.DrainQueue() {
		if m.Type != "direct" {
			out = append(out, m)
		}
	}
	return out
}

// handover kills a sidecar that has an accepted message and an accepted document, and the node that it
// uses. The successor must finish both, and write while the node is still down.
func (w *clusterWorld) handover(server string) {
	t, ctx := w.T, w.T.Context()
	put := func(s *harness.Sidecar, id string) int {
		return w.c.request(ctx, "worker", http.MethodPut, s.Couch+"/"+w.DB+"/"+id, "{}").Code
	}
	a := w.StartWithLease("guarded", "target", w.at(1)...)
	old := w.publisher(a.AMQP)
	leasetest.Eventually(t, "the holder publishes", func() bool { return old.publish(ctx, amqp091.Publishing{Body: []byte("a0")}) })
	// A user's first message would go into quarantine if the sidecar died between its confirm and the end of its commit.
	leasetest.Eventually(t, "the commit log is empty", func() bool { return w.OpenCommitCount(harness.Identity(t, "target")) == 0 })
	a.ArmFailpoint("rabbit.before-send")
	a.ArmFailpoint("couch.after-begin")
	go old.publish(ctx, amqp091.Publishing{Body: []byte("a1")})
	go put(a, "a1")
	a.WaitForFailpoint("rabbit.before-send")
	a.WaitForFailpoint("couch.after-begin")
	// The sidecar dies after the node, so that the node cannot delete the presence queue.
	a.Signal(syscall.SIGSTOP)
	w.fail(server, 1, syscall.SIGKILL, func() { a.SignalAndWait(syscall.SIGKILL) })

	b := w.Start("guarded", append(w.at(1), "FENCERIDER_LEASE_TARGET_ID=target")...)
	next := w.publisher(b.AMQP)
	defer next.close()
	w.progress(clusterTTL+progressTime, "the successor writes", func() bool {
		return next.publish(ctx, amqp091.Publishing{Body: []byte("b1")}) && put(b, "b"+rand.Text()) == http.StatusCreated
	})
	b.WaitReady()
	w.Direct(http.MethodGet, "/a1", "", http.StatusOK)
	ms := w.fenced()
	if v := harness.FencingViolations(ms, "b1", false); len(v) > 0 || !strings.Contains(harness.Bodies(ms), "a1/") {
		t.Errorf("messages arrived as %s: %v", harness.Bodies(ms), v)
	}
	if aside := w.Quarantined(); len(aside) > 0 {
		t.Errorf("in quarantine: %v", aside)
	}
}

// clusterPublisher is the user worker at a broker or a sidecar. It stays connected, and connects again
// when its connection has ended.
type clusterPublisher struct {
	url, queue string
	conn       *amqp091.Connection
	ch         *amqp091.Channel
}

// publisher returns a publisher to the world's queue.
func (w *clusterWorld) publisher(addr string) *clusterPublisher {
	return &clusterPublisher{url: w.c.url("amqp", "worker", addr), queue: w.Queue}
}

// publish reports whether a message was confirmed.
func (p *clusterPublisher) publish(ctx context.Context, m amqp091.Publishing) bool {
	if p.ch == nil || p.ch.IsClosed() {
		p.close()
		conn, err := amqp091.Dial(p.url)
		if err != nil {
			return false
		}
		p.conn = conn
		if p.ch, err = conn.Channel(); err != nil || p.ch.Confirm(false) != nil {
			return false
		}
	}
	m.DeliveryMode = amqp091.Persistent
	d, err := p.ch.PublishWithDeferredConfirmWithContext(ctx, "", p.queue, false, false, m)
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 2*progressTime)
	defer cancel()
	ok, _ := d.WaitContext(ctx)
	return ok
}

// close closes the connection, if there is one.
func (p *clusterPublisher) close() {
	if p.conn != nil {
		_ = p.conn.CloseDeadline(time.Now().Add(time.Second))
	}
}
