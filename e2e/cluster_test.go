//go:build cluster

package e2e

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
)

const (
	// progressTime is the time of docs/guarantees.md: a holder writes this long after a direct client can.
	progressTime = 30 * time.Second
	// clusterTTL is the time of leases. A successor becomes the holder this long after a sidecar has died.
	clusterTTL = 6 * time.Second
)

// clusterServers are the servers whose nodes fail.
var clusterServers = []string{"rabbitmq", "couchdb", "valkey"}

// TestCluster starts the clusters once, for the handover tests and for every seed of the nemesis.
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
	built(t, "guarded")
	c := startClusters(t)
	for _, server := range clusterServers {
		t.Run("handover/"+server, func(t *testing.T) { c.newWorld(t).handover(server) })
	}
	for _, seed := range seeds {
		t.Run("nemesis/"+strconv.FormatUint(seed, 10), func(t *testing.T) { c.newWorld(t).nemesis(seed) })
	}
}

// clusterWorld is a world on the clusters. Its sidecars and workers log in as the shipped users.
type clusterWorld struct {
	*world
	c *clusters
}

// newWorld creates a world with the default arrival bound. All nodes run again when its test has ended.
func (c *clusters) newWorld(t *testing.T) *clusterWorld {
	w := newWorld(t)
	t.Cleanup(func() { c.heal(t) })
	c.setUp(t, "couchdb", w.db)
	w.settings = []string{
		"FENCERIDER_COUCHDB_URL=" + c.url("http", "fencerider", w.couch.Host), "FENCERIDER_AMQP_URL=" + c.url("amqp", "fencerider", w.amqp.Host),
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
	w.t.Helper()
	if server == "valkey" {
		eventually(w.t, "Valkey has a primary", func() bool { node = w.c.primary(2, -1); return node >= 0 })
	}
	w.c.nodes[server][node].signal(sig)
	then()
	start := time.Now()
	for i, n := range w.c.nodes[server] {
		eventuallyIn(w.t, nodeStart, "a direct client writes to "+server, func() bool {
			ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
			defer cancel()
			switch {
			case i == node:
				return true
			case server == "valkey":
				return w.c.primary(1, node) >= 0
			case server == "couchdb":
				return w.c.request(ctx, "worker", http.MethodPost, n.addr+"/"+w.db, "{}").code == http.StatusCreated
			}
			p := w.publisher(n.addr)
			defer p.close()
			return p.publish(ctx, amqp091.Publishing{Type: "direct"})
		})
	}
	w.t.Logf("%s node %d of %s is %v; direct clients write after %.1f s", start.UTC().Format(time.TimeOnly), node, server, sig, time.Since(start).Seconds())
}

// progress fails the test unless a condition holds within a time.
func (w *clusterWorld) progress(limit time.Duration, what string, done func() bool) {
	w.t.Helper()
	start := time.Now()
	eventuallyIn(w.t, limit, what, done)
	took := time.Since(start)
	if w.t.Logf("%s after another %.1f s", what, took.Seconds()); took > limit {
		w.t.Errorf("%s later than after %v", what, limit)
	}
}

// fenced heals the clusters, and returns the messages that came through sidecars.
func (w *clusterWorld) fenced() (out []amqp091.Delivery) {
	w.c.heal(w.t)
	eventually(w.t, "the commit log is empty", func() bool { return w.accepted(target(w.t, "target")) == 0 })
	w.on(&ownBroker{url: w.amqp})
	for _, m := range w.received() {
		if m.Type != "direct" {
			out = append(out, m)
		}
	}
	return out
}

// handover kills a sidecar that has an accepted message and an accepted document, and the node that it
// uses. The successor must finish both, and write while the node is still down.
func (w *clusterWorld) handover(server string) {
	t, ctx := w.t, w.t.Context()
	put := func(s *sidecar, id string) int {
		return w.c.request(ctx, "worker", http.MethodPut, s.couch+"/"+w.db+"/"+id, "{}").code
	}
	a := w.holding("guarded", "target", w.at(1)...)
	old := w.publisher(a.amqp)
	eventually(t, "the holder publishes", func() bool { return old.publish(ctx, amqp091.Publishing{Body: []byte("a0")}) })
	a.arm("rabbit.before-send")
	a.arm("couch.after-begin")
	go old.publish(ctx, amqp091.Publishing{Body: []byte("a1")})
	go put(a, "a1")
	a.hit("rabbit.before-send")
	a.hit("couch.after-begin")
	// The sidecar dies after the node, so that the node cannot delete the presence queue.
	a.signal(syscall.SIGSTOP)
	w.fail(server, 1, syscall.SIGKILL, func() { a.ended(syscall.SIGKILL) })

	b := w.start("guarded", append(w.at(1), "FENCERIDER_LEASE_TARGET_ID=target")...)
	next := w.publisher(b.amqp)
	defer next.close()
	w.progress(clusterTTL+progressTime, "the successor writes", func() bool {
		return next.publish(ctx, amqp091.Publishing{Body: []byte("b1")}) && put(b, "b"+rand.Text()) == http.StatusCreated
	})
	b.ready()
	w.direct(http.MethodGet, "/a1", "", http.StatusOK)
	ms := w.fenced()
	if v := violations(ms, "b1", false); len(v) > 0 || !strings.Contains(bodies(ms), "a1/") {
		t.Errorf("messages arrived as %s: %v", bodies(ms), v)
	}
	if aside := w.quarantined(); len(aside) > 0 {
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
	return &clusterPublisher{url: w.c.url("amqp", "worker", addr), queue: w.queue}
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
