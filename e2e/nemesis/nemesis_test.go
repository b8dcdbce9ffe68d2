package nemesis

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// The size of a run.
const (
	nemesisTTL     = 2 * time.Second
	nemesisBound   = time.Second
	leaseLifetime  = 10 * time.Second
	nemesisSlots   = 5
	nemesisTargets = 60
	// sharedTarget is the target whose document all changing workers read and write.
	sharedTarget = "shared"
	// streamTarget is the target under which all publishing workers publish.
	streamTarget = "stream"
)

// workerKind is a kind of worker. Every sidecar has one worker of each kind.
type workerKind int

// The kinds of workers.
const (
	changing workerKind = iota
	publishing
	mixing
)

// kindsOfWork is the number of kinds.
const kindsOfWork = int(mixing) + 1

// sidecarSlot is a place for one sidecar. It has the sidecar's workers, and links to the servers that
// can be cut.
type sidecarSlot struct {
	w                   *harness.World
	build               string
	valkey, couch, amqp *leasetest.Link
	login               harness.Login
	settings            []string
	// busy is held while a fault is done to the sidecar.
	busy sync.Mutex
	// The workers of the slot stand still until paused, and read nothing until deaf. Both are
	// times since the start of the run.
	paused, deaf atomic.Int64
	// deaths counts how often the workers were killed.
	deaths atomic.Int64

	mu    sync.RWMutex
	s     *harness.Sidecar
	conns map[net.Conn]bool
}

// current returns the sidecar that is in the slot.
func (p *sidecarSlot) current() *harness.Sidecar {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.s
}

// restart puts a new sidecar into the slot. The old one must have ended.
func (p *sidecarSlot) restart() {
	s := p.w.Start(p.build, append(p.login.Settings(), p.settings...)...)
	p.mu.Lock()
	p.s = s
	p.mu.Unlock()
}

// killWorkers kills the workers of the slot: it resets their connections and stops their work. It
// returns the number of connections, and does nothing when there is none.
func (p *sidecarSlot) killWorkers() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := len(p.conns)
	if n == 0 {
		return 0
	}
	p.deaths.Add(1)
	for c := range p.conns {
		if tcp, ok := c.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0)
		}
		_ = c.Close()
	}
	clear(p.conns)
	return n
}

// workerConn is a worker's connection to its sidecar.
type workerConn struct {
	net.Conn
	c *campaign
	p *sidecarSlot
}

// Read implements [net.Conn]. A worker whose event loop is blocked does not read.
func (k workerConn) Read(b []byte) (int, error) {
	k.c.stallUntil(&k.p.deaf, &k.c.unread)
	return k.Conn.Read(b)
}

// Close implements [net.Conn].
func (k workerConn) Close() error {
	k.p.mu.Lock()
	delete(k.p.conns, k.Conn)
	k.p.mu.Unlock()
	return k.Conn.Close()
}

// campaign is one run of the nemesis.
type campaign struct {
	t    *testing.T
	w    *harness.World
	seed uint64
	// front is the link through which everybody reaches the lease store.
	front *leasetest.Link
	// broker is set when the run has a RabbitMQ server of its own.
	broker *harness.DedicatedBroker
	began  time.Time
	slots  []*sidecarSlot

	ids, stopped, unread atomic.Int64
	// mayBeDamaged is set once a fault may have left damage in the lease store.
	mayBeDamaged atomic.Bool
	// middle has the slot of the latest worker that has read and not yet written: one for
	// changing workers, and one for publishing workers.
	middle [2]atomic.Pointer[sidecarSlot]

	mu    sync.Mutex
	store *harness.DedicatedStore
	h     history
	// codes counts the answers that workers got. faults records the faults of the run.
	codes  map[string]int
	faults []injectedFault
	// asked are the targets that workers have asked for. leases are the leases that the store has
	// told of. final marks those that have ended.
	asked  map[string]bool
	leases map[string]ended
	final  map[string]bool
	// reading is held while somebody reads leases from the store.
	reading sync.Mutex
}

// since returns the time since the start of the run.
func (c *campaign) since() time.Duration { return time.Since(c.began) }

// ownStore returns the current lease store.
func (c *campaign) ownStore() *harness.DedicatedStore {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.store
}

// storeOfNemesis starts a lease store on which every fault is possible.
func storeOfNemesis(t *testing.T, args ...string) *harness.DedicatedStore {
	t.Helper()
	shipped, err := os.ReadFile("deploy/valkey/users.acl")
	require.NoError(t, err)
	// Sidecars have the shipped user. The run itself needs the default one.
	users := filepath.Join(t.TempDir(), "users.acl")
	harness.MustWrite(t, users, strings.NewReplacer("#@PASSWORD_SHA256@", "nopass", "default off", "default on nopass").Replace(string(shipped)))
	s := harness.PrepareStore(t, append([]string{"--repl-diskless-sync-delay", "0", "--auto-aof-rewrite-percentage", "0", "--aclfile", users}, args...)...)
	// With this trap a full disk is an error for the server, and does not kill it.
	s.Wrap = "trap '' XFSZ;"
	s.EnableFakeClock()
	s.Start()
	return s
}

// newCampaign starts the lease store, the links and the sidecars, with the recommended users. Every
// second sidecar logs in for its workers.
func newCampaign(t *testing.T, build string, seed uint64, broker *harness.DedicatedBroker) *campaign {
	t.Helper()
	store := storeOfNemesis(t)
	front := leasetest.NewLink(t, store.Addr)
	at := &url.URL{Scheme: "valkey", Host: front.Addr()}
	c := &campaign{
		t: t, w: harness.NewWorldOn(t, at, at), store: store, front: front, broker: broker, seed: seed, began: time.Now(),
		codes: map[string]int{}, asked: map[string]bool{}, leases: map[string]ended{}, final: map[string]bool{},
		h: history{Documents: map[string]bool{}, Members: map[string]bool{}, Forbidden: map[string]string{}, Unproved: map[string]int{}, Clock: []clockShown{{To: 1 << 60}}},
	}
	w := c.w
	w.Settings = []string{"FENCERIDER_ARRIVAL_BOUND=" + nemesisBound.String()}
	if broker != nil {
		w.UseBroker(broker)
	}
	w.ApplyRecommendedSetup()
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, fmt.Sprintf(`version: 1
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
couch: {rules: [{database: %s, identity: {target_id: "{doc.target_id}"}}]}
rabbit: {rules: [{exchange: "", routing_key: %s, identity: {target_id: "{header.x-target-id}"}}]}
`, w.DB, w.Queue))
	for i := range nemesisSlots {
		p := &sidecarSlot{w: w, build: build, login: harness.AlternateLogin(i), conns: map[net.Conn]bool{}}
		var store, couch, amqp string
		p.valkey, store = harness.Link(t, &url.URL{Scheme: "valkey", User: url.UserPassword("fencerider", "x"), Host: front.Addr()})
		p.couch, couch = harness.Link(t, w.Couch)
		p.amqp, amqp = harness.Link(t, w.AMQP)
		p.settings = []string{
			"FENCERIDER_VALKEY_URL=" + store, "FENCERIDER_COUCHDB_URL=" + couch, "FENCERIDER_AMQP_URL=" + amqp,
			"FENCERIDER_TTL_DEFAULT=" + nemesisTTL.String(), "FENCERIDER_LOG_LEVEL=warn", "FENCERIDER_DRAIN_TIMEOUT=2s", "FENCERIDER_SHUTDOWN_TIMEOUT=4s",
		}
		p.restart()
		c.slots = append(c.slots, p)
	}
	for _, p := range c.slots {
		p.current().WaitReady()
	}
	w.Direct(http.MethodPut, "/"+sharedTarget, `{"target_id":"`+sharedTarget+`","members":[]}`, http.StatusCreated)
	return c
}

// stallUntil waits until the given time of the run, and counts each wait.
func (c *campaign) stallUntil(until, count *atomic.Int64) {
	if until.Load() <= int64(c.since()) {
		return
	}
	count.Add(1)
	for until.Load() > int64(c.since()) {
		sleep(5 * time.Millisecond)
	}
}

// point is called where a worker may be paused. The worker does not check its lease afterwards:
// the fence must stop it.
func (c *campaign) point(p *sidecarSlot) { c.stallUntil(&p.paused, &c.stopped) }

// recordResponse counts an answer.
func (c *campaign) recordResponse(what string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.codes[what]++
}

// recordWrite records a write.
func (c *campaign) recordWrite(w write) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.h.Writes = append(c.h.Writes, w)
}

// session is the time of one worker under one lease.
type session struct {
	c      *campaign
	p      *sidecarSlot
	s      *harness.Sidecar
	worker int
	r      *rand.Rand
	http   *http.Client
	target string
	lease  string
	token  uint64
	ttl    time.Duration
	// instance is the sidecar's instance id, and record is the lease as the sidecar returned it.
	instance string
	record   map[string]any
	// there is the id of a document that the worker has written, and rev is its revision.
	there, rev string
	// life is the value of the slot's deaths when the session began. A higher value means that
	// the worker was killed.
	life int64
	// mayAll gives the worker the login of RabbitMQ's administrator, so that only the fence can stop it.
	mayAll bool
}

// session starts a session of a worker beside the sidecar that is in the slot.
func (c *campaign) session(p *sidecarSlot, worker int, r *rand.Rand) *session {
	n := &session{c: c, p: p, s: p.current(), worker: worker, r: r, ttl: nemesisTTL, life: p.deaths.Load()}
	n.http = &http.Client{Timeout: workerTime, Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
		return n.dial(ctx, addr)
	}}}
	return n
}

// killed reports whether the worker was killed since the session began.
func (n *session) killed() bool { return n.p.deaths.Load() != n.life }

// dial connects a worker to its sidecar. A killed worker gets an error.
func (n *session) dial(ctx context.Context, addr string) (net.Conn, error) {
	if n.killed() {
		return nil, errors.New("the worker was killed")
	}
	conn, err := (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	n.p.mu.Lock()
	defer n.p.mu.Unlock()
	n.p.conns[conn] = true
	return workerConn{conn, n.c, n.p}, nil
}

// workerTime bounds every request of a worker.
const workerTime = 15 * time.Second

// control sends a request to the control socket.
func (n *session) control(ctx context.Context, path, body string) (int, map[string]any) {
	ctx, cancel := context.WithTimeout(ctx, workerTime)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://control"+path, strings.NewReader(body))
	if err != nil {
		return 0, nil
	}
	r.Header.Set("Content-Type", "application/json")
	res, err := (&http.Client{Transport: n.s.ControlTransport()}).Do(r)
	if err != nil {
		return 0, nil
	}
	defer res.Body.Close()
	var out map[string]any
	_ = json.NewDecoder(res.Body).Decode(&out)
	return res.StatusCode, out
}

// acquire acquires the lease of a target, and reports whether it succeeded.
func (n *session) acquire(ctx context.Context, key string) bool {
	n.target = key
	n.c.mu.Lock()
	n.c.asked[key] = true
	n.c.mu.Unlock()
	call := n.c.since()
	code, out := n.control(ctx, "/v1/leases/acquire", fmt.Sprintf(`{"target_id":%q,"wait_ms":2000,"maximum_lifetime_ms":%d,"ttl_ms":%d}`,
		key, leaseLifetime.Milliseconds(), n.ttl.Milliseconds()))
	ret := n.c.since()
	n.c.recordResponse(fmt.Sprint("acquire ", out["code"]))
	l, _ := out["lease"].(map[string]any)
	if code != http.StatusOK || l == nil {
		return false
	}
	n.lease, _ = l["lease_id"].(string)
	token, _ := l["fencing_token"].(float64)
	n.token = uint64(token)
	n.instance, _ = l["service_instance_id"].(string)
	n.record = l
	n.c.mu.Lock()
	defer n.c.mu.Unlock()
	n.c.h.Grants = append(n.c.h.Grants, grant{key, n.lease, n.token, call, ret, n.worker})
	return true
}

// couch sends a request through the sidecar under the session's lease, and decodes the answer
// into out. The returned status is 0 when no answer came.
func (n *session) couch(method, path, body string, out any) int {
	r, err := http.NewRequest(method, "http://"+n.s.Couch+"/"+n.c.w.DB+path, strings.NewReader(body))
	if err != nil {
		return 0
	}
	n.c.w.SetCredentials(r)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Fencerider-Lease", n.lease)
	res, err := n.http.Do(r)
	if err != nil {
		return 0
	}
	defer res.Body.Close()
	raw, err := io.ReadAll(res.Body)
	if err != nil {
		return 0
	}
	if out != nil {
		// Callers notice a member that is missing.
		_ = json.Unmarshal(raw, out)
	}
	if code := res.Header.Get("Fencerider-Code"); code != "" {
		n.c.recordResponse(strings.ToLower(method) + " " + code)
	}
	return res.StatusCode
}

// outcomeOf says what an answer to a write means.
func outcomeOf(code int) string {
	switch code {
	case http.StatusCreated, http.StatusAccepted:
		return acknowledged
	case 0, http.StatusServiceUnavailable, http.StatusGatewayTimeout, http.StatusInternalServerError:
		return unknown
	}
	return refusedLost
}

// put writes a document and records the outcome.
func (n *session) put(what, id, path, body string) {
	n.c.point(n.p)
	call := n.c.since()
	code := n.couch(http.MethodPut, path, body, nil)
	n.c.recordWrite(write{n.target, n.lease, n.token, what, id, outcomeOf(code), call, n.c.since(), n.worker})
}

// change makes a read-modify-write with up to two seconds between reading and writing. It writes
// with a revision that it reads just before, as clients do that overwrite conflicts. So only the
// fence prevents a lost update.
func (n *session) change() {
	var doc, latest map[string]any
	if n.couch(http.MethodGet, "/"+sharedTarget, "", &doc) != http.StatusOK {
		return
	}
	members, _ := doc["members"].([]any)
	id := fmt.Sprint("x", n.c.ids.Add(1))
	n.think(changing)
	n.c.point(n.p)
	if n.couch(http.MethodGet, "/"+sharedTarget, "", &latest) != http.StatusOK {
		return
	}
	body, err := json.Marshal(map[string]any{"target_id": sharedTarget, "members": append(members, id), "_rev": latest["_rev"]})
	if err != nil {
		return
	}
	n.put("member", id, "/"+sharedTarget, string(body))
}

// think waits up to two seconds between reading and writing.
func (n *session) think(kind workerKind) {
	n.c.middle[kind].Store(n.p)
	sleep(between(n.r, 0, 2*time.Second))
}

// stream waits up to two seconds and publishes.
func (n *session) stream() {
	n.think(publishing)
	n.messages()
}

// document writes a new document, or one with a later attachment, or three documents at once.
func (n *session) document() {
	id := fmt.Sprint("d", n.c.ids.Add(1))
	if kind := n.r.IntN(4); kind > 0 {
		n.put("document", id, "/"+id, fmt.Sprintf(`{"target_id":%q}`, n.target))
		var doc map[string]any
		if kind == 1 && n.couch(http.MethodGet, "/"+id, "", &doc) == http.StatusOK {
			n.put("document", id+"/a", fmt.Sprintf("/%s/a?rev=%v", id, doc["_rev"]), "attached")
		}
		return
	}
	n.c.point(n.p)
	ids := []string{id, id + "-b", id + "-c"}
	var docs []string
	for _, d := range ids {
		docs = append(docs, fmt.Sprintf(`{"_id":%q,"target_id":%q,"_attachments":{"a":{"content_type":"text/plain","data":"aGk="}}}`, d, n.target))
	}
	call := n.c.since()
	var rows []map[string]any
	code := n.couch(http.MethodPost, "/_bulk_docs", `{"docs":[`+strings.Join(docs, ",")+`]}`, &rows)
	for i, d := range ids {
		outcome := outcomeOf(code)
		switch {
		case outcome == acknowledged && len(rows) != len(ids):
			outcome = unknown
		case outcome == acknowledged && rows[i]["ok"] != true:
			outcome = unknown
		}
		n.c.recordWrite(write{n.target, n.lease, n.token, "document", d, outcome, call, n.c.since(), n.worker})
	}
}

// broker connects to RabbitMQ through the sidecar. An empty name means the default virtual host.
func (n *session) broker(vhost string) (*amqp091.Connection, error) {
	u := *n.c.w.WorkerAMQP()
	if n.mayAll {
		u.User = n.c.w.AMQP.User
	}
	u.Host = n.s.AMQP
	if vhost != "" {
		u.Path = "/" + vhost
	}
	return amqp091.DialConfig(u.String(), amqp091.Config{Dial: func(_, addr string) (net.Conn, error) {
		conn, err := n.dial(context.Background(), addr)
		if err == nil {
			// The deadline is for the handshake only. The client removes it afterwards.
			err = conn.SetDeadline(time.Now().Add(5 * time.Second))
		}
		return conn, err
	}})
}

// messages publishes up to five messages and waits for their confirms.
func (n *session) messages() {
	conn, err := n.broker("")
	if err != nil {
		return
	}
	defer func() { _ = conn.CloseDeadline(time.Now().Add(time.Second)) }()
	ch, err := conn.Channel()
	if err != nil || ch.Confirm(false) != nil {
		return
	}
	proved := n.p.login == harness.SidecarLogin
	for range 1 + n.r.IntN(5) {
		n.c.point(n.p)
		id := fmt.Sprint("m", n.c.ids.Add(1))
		call := n.c.since()
		d, err := ch.PublishWithDeferredConfirmWithContext(context.Background(), "", n.c.w.Queue, false, false, amqp091.Publishing{
			Headers: amqp091.Table{"x-target-id": n.target, "x-fencerider-lease": n.lease}, DeliveryMode: amqp091.Persistent, Body: []byte(id),
		})
		if err != nil {
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), workerTime)
		ok, err := d.WaitContext(ctx)
		cancel()
		outcome := unknown
		switch {
		case err == nil && ok:
			outcome = acknowledged
		case err == nil && !ch.IsClosed():
			outcome = refusedLost
		}
		if proved = proved || outcome == acknowledged; !proved {
			n.c.mu.Lock()
			n.c.h.Unproved[n.lease]++
			n.c.mu.Unlock()
		}
		n.c.recordWrite(write{n.target, n.lease, n.token, "message", id, outcome, call, n.c.since(), n.worker})
		if ch.IsClosed() {
			return
		}
	}
}

// work runs one worker: it starts a new session whenever one ends, whatever happens to the
// sidecar.
func (c *campaign) work(ctx context.Context, p *sidecarSlot, worker int, kind workerKind) {
	r := rand.New(rand.NewPCG(c.seed, uint64(worker)))
	for ctx.Err() == nil {
		n := c.session(p, worker, r)
		var key string
		var do []func()
		switch kind {
		case changing:
			key, do = sharedTarget, []func(){n.change}
		case publishing:
			key, do = streamTarget, []func(){n.stream}
		case mixing:
			key, do = fmt.Sprint("t-", r.IntN(nemesisTargets)), []func(){n.document, n.messages}
		}
		if !n.acquire(ctx, key) {
			retry.Sleep(ctx, 100*time.Millisecond)
			continue
		}
		var admin sync.WaitGroup
		if kind == mixing && r.IntN(6) == 0 {
			// The administrator takes the lease away while the worker writes, or shortly after.
			to, after := []leaseclient.State{leaseclient.StateRevoked, leaseclient.StateReleased}[r.IntN(2)], between(r, 0, 100*time.Millisecond)
			admin.Go(func() {
				sleep(after)
				if _, err := c.w.TryInvalidateLease(c.identity(key), to); err == nil {
					c.recordResponse("taken away by an administrator")
				}
			})
		}
		for range 1 + r.IntN(3) {
			if !n.killed() {
				do[r.IntN(len(do))]()
			}
		}
		admin.Wait()
		// Some workers do not release their lease, so it lasts until its maximum lifetime.
		for try := 0; try < 5 && !n.killed() && (kind != mixing || r.IntN(4) > 0); try++ {
			code, out := n.control(context.Background(), "/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, n.lease))
			c.recordResponse(fmt.Sprint("release ", out["code"]))
			if code == http.StatusOK || code == http.StatusConflict || p.current() != n.s {
				break
			}
			retry.Sleep(ctx, 200*time.Millisecond)
		}
	}
}

// identity returns the lease identity of a target.
func (c *campaign) identity(name string) leaseclient.Identity { return harness.Identity(c.t, name) }

// watch reads the database's feed all the time, so that it misses few revisions. After ctx has
// ended, it reads the feed to its end and returns.
func (c *campaign) watch(ctx context.Context) {
	since := "0"
	for {
		last := ctx.Err() != nil
		a := c.w.Direct(http.MethodGet, "/_changes?include_docs=true&since="+url.QueryEscape(since), "", http.StatusOK)
		var feed struct {
			Results []struct {
				ID  string          `json:"id"`
				Seq json.RawMessage `json:"seq"`
				Doc struct {
					Rev     string          `json:"_rev"`
					Fence   json.RawMessage `json:"fence"`
					Members []string        `json:"members"`
					Files   map[string]any  `json:"_attachments"`
				} `json:"doc"`
			} `json:"results"`
			Last json.RawMessage `json:"last_seq"`
		}
		if err := json.Unmarshal([]byte(a.Body), &feed); err != nil {
			c.t.Errorf("read the feed: %v", err)
			return
		}
		c.mu.Lock()
		for _, r := range feed.Results {
			if r.ID == harness.WritersDocument {
				continue
			}
			c.h.Documents[r.ID] = true
			for name := range r.Doc.Files {
				c.h.Documents[r.ID+"/"+name] = true
			}
			if r.ID == sharedTarget {
				clear(c.h.Members)
				for _, m := range r.Doc.Members {
					c.h.Members[m] = true
				}
			}
			if stamp, err := fence.ParseDocument(r.Doc.Fence); err == nil {
				c.h.Revisions = append(c.h.Revisions, revisionSeen{seqOf(r.Seq), r.ID, r.Doc.Rev, stamp})
			} else if r.ID != sharedTarget || !strings.HasPrefix(r.Doc.Rev, "1-") {
				c.h.Unstamped = append(c.h.Unstamped, r.ID+" "+r.Doc.Rev)
			}
		}
		c.mu.Unlock()
		since = strings.Trim(string(feed.Last), `"`)
		if last {
			return
		}
		retry.Sleep(ctx, 50*time.Millisecond)
	}
}

// seqOf returns the number with which a sequence of CouchDB begins.
func seqOf(raw json.RawMessage) int {
	text, _, _ := strings.Cut(strings.Trim(string(raw), `"`), "-")
	n, _ := strconv.Atoi(text)
	return n
}

// readRevisions reads every revision of the shared document, the oldest first.
func (c *campaign) readRevisions() {
	var doc struct {
		Revisions []struct{ Rev, Status string } `json:"_revs_info"`
	}
	require.NoError(c.t, json.Unmarshal([]byte(c.w.Direct(http.MethodGet, "/"+sharedTarget+"?revs_info=true", "", http.StatusOK).Body), &doc))
	for _, r := range slices.Backward(doc.Revisions) {
		if r.Status != "available" || strings.HasPrefix(r.Rev, "1-") {
			continue
		}
		var body struct {
			Fence json.RawMessage `json:"fence"`
		}
		a := c.w.Direct(http.MethodGet, "/"+sharedTarget+"?rev="+r.Rev, "", http.StatusOK)
		require.NoError(c.t, json.Unmarshal([]byte(a.Body), &body))
		stamp, err := fence.ParseDocument(body.Fence)
		if err != nil {
			c.h.Unstamped = append(c.h.Unstamped, sharedTarget+" "+r.Rev)
			continue
		}
		c.h.Chain = append(c.h.Chain, revisionSeen{len(c.h.Chain), sharedTarget, r.Rev, stamp})
	}
}

// scan reads from the lease store what became of the leases of all targets in asked. An ended
// lease keeps its first record, because the store may forget it later.
func (c *campaign) scan(ctx context.Context) error {
	c.reading.Lock()
	defer c.reading.Unlock()
	store, err := c.reader()
	if err != nil {
		return err
	}
	defer store.Close()
	c.mu.Lock()
	names := slices.Collect(maps.Keys(c.asked))
	c.mu.Unlock()
	for _, name := range names {
		if err := c.scanLock(ctx, store, name); err != nil {
			return fmt.Errorf("leases of %s: %w", name, err)
		}
	}
	return nil
}

// reader returns a client that accepts the lease store whatever its settings are.
func (c *campaign) reader() (*valkeystore.Store, error) {
	return valkeystore.Open(valkeystore.Options{URL: c.ownStore().URL().String(), Namespace: c.w.Namespace, Bound: nemesisBound, AllowVolatile: true, CallTimeout: 10 * time.Second})
}

// scanLock reads the leases of one target.
func (c *campaign) scanLock(ctx context.Context, store *valkeystore.Store, name string) error {
	id := c.identity(name)
	// The active lease is read first. If it ends meanwhile, the history that is read next has it.
	in, err := store.Inspect(ctx, leaseclient.InspectRequest{Identity: id, Deadline: time.Now().Add(10 * time.Second)})
	switch {
	case leaseclient.CodeOf(err) == leaseclient.CodeNotFound:
	case err != nil:
		return err
	case in.Lease.State == leaseclient.StateActive:
		if l := in.Lease; !c.final[l.LeaseID] {
			c.leases[l.LeaseID] = ended{name, l.LeaseID, l.Token, l.AcquiredAt, in.Now, true, false}
		}
	}
	for cursor := ""; ; {
		page, err := store.History(ctx, leaseclient.HistoryRequest{Identity: id, Cursor: cursor, Limit: 100, Deadline: time.Now().Add(10 * time.Second)})
		if err != nil {
			return err
		}
		for _, e := range page.Entries {
			if l := e.Lease; !c.final[l.LeaseID] {
				c.final[l.LeaseID] = true
				c.leases[l.LeaseID] = ended{name, l.LeaseID, l.Token, l.AcquiredAt, e.EndedAt, false, e.Reason != ""}
			}
		}
		if cursor = page.Next; cursor == "" {
			return nil
		}
	}
}

// forgotten marks all leases as ended that were active at the last look. If one is still active,
// the next look says so.
func (c *campaign) forgotten() {
	for id, l := range c.leases {
		if l.StillActive {
			l.StillActive = false
			c.leases[id] = l
		}
	}
}

// run starts the workers, waits for the nemesis, lets the sidecars recover, and reads what the
// stores hold.
func (c *campaign) run(kinds []workerKind, nemesis func(ctx context.Context)) {
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	reading, read := context.WithCancel(c.t.Context())
	defer read()
	workers, reader := harness.NewGroup(c.t), harness.NewGroup(c.t)
	reader.Go(func() { c.watch(reading) })
	reader.Go(func() {
		// The store keeps only the last leases of each target, so it is read often. A look that
		// fails is made up for by the next one.
		for retry.Sleep(reading, 10*time.Second) {
			_ = c.scan(reading)
		}
	})
	for i, p := range c.slots {
		for _, kind := range kinds {
			workers.Go(func() { c.work(ctx, p, kindsOfWork*i+int(kind), kind) })
		}
	}
	nemesis(ctx)
	cancel()
	workers.Wait()
	if c.slots[0].build != "open" {
		leasetest.Eventually(c.t, "everybody is ready and everything accepted is settled", func() bool {
			c.recoverIfClosed()
			for _, p := range c.slots {
				if ok, _ := p.current().Readiness(); !ok {
					return false
				}
			}
			return c.settled()
		})
	}
	read()
	reader.Wait()
	c.readRevisions()
	c.forgotten()
	if err := c.scan(c.t.Context()); err != nil {
		c.recoverIfClosed()
		err = c.scan(c.t.Context())
		require.NoError(c.t, err)
	}
	for _, row := range c.w.Quarantined() {
		c.h.Quarantined = append(c.h.Quarantined, quarantined{leaseclient.Kind(fmt.Sprint(row["kind"])), fmt.Sprint(row["lease_id"])})
	}
	c.h.Leases = slices.Collect(maps.Values(c.leases))
	if c.broker != nil {
		// The old connection may have ended together with the broker.
		c.w.UseBroker(c.broker)
		c.h.Messages = c.othersReceived()
	}
	c.h.Messages = append(c.h.Messages, c.w.DrainQueue()...)
}

// settled reports whether no accepted write is left.
func (c *campaign) settled() bool {
	for shard := range 2 {
		if n, err := storeNumber(c.ownStore(), "ZCARD", fmt.Sprintf("{%s:s%d}:unsettled", c.w.Namespace, shard)); err != nil || n > 0 {
			return false
		}
	}
	return true
}

// result is what a run has found.
type result struct {
	Seed       uint64              `json:"seed"`
	Duration   string              `json:"duration"`
	Build      string              `json:"build"`
	Operations map[string]int      `json:"operations"`
	Verdicts   map[string]int      `json:"verdicts"`
	Faults     []injectedFault     `json:"faults"`
	Violations map[string][]string `json:"violations"`
	Lost       int                 `json:"lost_updates"`
	Updates    int                 `json:"acknowledged_updates"`
}

// check runs every checker.
func (c *campaign) check() *result {
	r := &result{
		Seed: c.seed, Duration: c.since().Round(time.Second).String(), Build: c.slots[0].build, Verdicts: c.codes, Faults: c.faults, Violations: map[string][]string{},
		Operations: map[string]int{
			"acquired": len(c.h.Grants), "revisions seen": len(c.h.Revisions), "revisions of the shared document": len(c.h.Chain), "messages in the queue": len(c.h.Messages),
			"leases remembered": len(c.h.Leases), "pauses of workers": int(c.stopped.Load()), "writes tried round the fence": len(c.h.Forbidden),
			"locks probed": len(c.h.Targets), "writes in quarantine": len(c.h.Quarantined),
		},
	}
	for _, w := range c.h.Writes {
		r.Operations[w.What+"s "+w.Outcome]++
		if w.What == "member" && w.Outcome == acknowledged {
			r.Updates++
			if !c.h.Members[w.ID] {
				r.Lost++
			}
		}
	}
	for _, k := range checkers {
		r.Violations[k.name] = k.find(&c.h)
	}
	return r
}

// TestNemesis proves the fence under faults. Workers that never check their leases write through
// sidecars, while faults happen to the workers, the sidecars and the servers. Then the checkers
// judge what the stores hold. By default the test does the brief faults once.
// FENCERIDER_TEST_NEMESIS_TIME makes it do all faults for that long, FENCERIDER_TEST_SEED
// selects another run, and FENCERIDER_TEST_NEMESIS_REPORT names the file for the report.
func TestNemesis(t *testing.T) {
	t.Parallel()
	var duration time.Duration
	var broker *harness.DedicatedBroker
	// Only a build without the race detector has the system calls that leaseclient/socket ships with.
	// The brief run takes that build, and the long runs take the race detector.
	build := "quick"
	faults := slices.DeleteFunc(slices.Clone(allFaults), func(f fault) bool { return !f.brief })
	if text := os.Getenv("FENCERIDER_TEST_NEMESIS_TIME"); text != "" {
		var err error
		duration, err = time.ParseDuration(text)
		require.NoError(t, err)
		build, faults = "guarded", allFaults
	}
	// FENCERIDER_TEST_NEMESIS_FAULTS selects the faults whose names contain a text, which helps
	// to find a cause.
	if only := os.Getenv("FENCERIDER_TEST_NEMESIS_FAULTS"); only != "" {
		faults = slices.DeleteFunc(slices.Clone(allFaults), func(f fault) bool { return !strings.Contains(f.name, only) })
	}
	if slices.ContainsFunc(faults, func(f fault) bool { return !f.brief }) {
		broker = harness.NewDedicatedBroker(t, "", "")
		broker.RunServicesScript("ctl", "add_vhost", otherHost)
		broker.RunServicesScript("ctl", "set_permissions", "-p", otherHost, "guest", ".*", ".*", ".*")
	}
	c := newCampaign(t, build, leasetest.Seed(t), broker)
	c.run([]workerKind{changing, publishing, mixing}, func(ctx context.Context) {
		c.nemesis(ctx, faults, duration)
		c.probe(ctx)
	})
	r := c.check()
	writeReport(t, r, duration)
	for name, v := range r.Violations {
		if len(v) > 0 {
			t.Errorf("%s: %d violations:\n%s", name, len(v), strings.Join(v[:min(len(v), 10)], "\n"))
		}
	}
	happened := map[string]int{}
	for _, f := range r.Faults {
		if f.Happened == "" {
			t.Errorf("%s at %s did not happen", f.Name, f.At)
		}
		happened[f.Name]++
	}
	for _, f := range faults {
		if happened[f.name] == 0 {
			t.Errorf("%s was never done", f.name)
		}
	}
	for _, what := range []string{"members acknowledged", "documents acknowledged", "messages acknowledged", "acquired"} {
		if r.Operations[what] == 0 {
			t.Errorf("no %s: %v", what, r.Operations)
		}
	}
	t.Logf("%v\n%v\n%v", r.Operations, r.Verdicts, happened)
}

// TestNemesisWithoutTheGateLosesUpdates is the control run: the same workers and pauses lose
// updates when the sidecars do not guard anything.
func TestNemesisWithoutTheGateLosesUpdates(t *testing.T) {
	t.Parallel()
	c := newCampaign(t, "open", 1, nil)
	c.run([]workerKind{changing}, func(ctx context.Context) {
		for until := c.since() + time.Minute; c.since() < until && !c.lost(); {
			c.inject(ctx, pauses[changing], nil, rand.New(rand.NewPCG(1, uint64(len(c.faults)))))
			// The feed shows a write a moment later.
			retry.Sleep(ctx, time.Second)
		}
	})
	if r := c.check(); r.Lost == 0 {
		t.Errorf("nothing was lost: %v", r.Operations)
	} else {
		t.Logf("%d of %d acknowledged updates were lost, after %d pauses", r.Lost, r.Updates, len(r.Faults))
	}
}

// lost reports whether an acknowledged update is missing, although the feed must have shown it.
func (c *campaign) lost() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, w := range c.h.Writes {
		if w.What == "member" && w.Outcome == acknowledged && c.since()-w.Return > 500*time.Millisecond && !c.h.Members[w.ID] {
			return true
		}
	}
	return false
}

// sorted returns the keys of a map in order.
func sorted(m map[string]int) []string {
	var out []string
	for k := range m {
		out = append(out, k)
	}
	slices.Sort(out)
	return out
}
