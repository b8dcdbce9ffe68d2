package proxy

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/fixedtarget"
)

// client is a connection of the control socket that stays open.
type client struct {
	t *testing.T
	c net.Conn
	r *bufio.Reader
}

// connect opens one.
func (r *testSidecar) connect(t *testing.T) *client {
	t.Helper()
	c, err := net.Dial("unix", filepath.Join(r.dir, "control.sock"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return &client{t, c, bufio.NewReader(c)}
}

// acquire sends a request and returns the lease id, or the code of the refusal.
func (c *client) acquire(body string, header ...string) (leaseID, code string) {
	c.t.Helper()
	_, _ = fmt.Fprintf(c.c, "POST /v1/leases/acquire HTTP/1.1\r\nHost: x\r\n%sContent-Length: %d\r\n\r\n%s", strings.Join(header, ""), len(body), body)
	res, err := http.ReadResponse(c.r, nil)
	require.NoError(c.t, err)
	defer res.Body.Close()
	var m struct {
		Code  string
		Lease struct {
			ID string `json:"lease_id"`
		}
	}
	require.NoError(c.t, json.NewDecoder(res.Body).Decode(&m))
	return m.Lease.ID, m.Code
}

// reader is a reader of events.
type reader struct {
	t *testing.T
	c net.Conn
	s *bufio.Scanner
}

func (r *testSidecar) reader(t *testing.T) *reader {
	t.Helper()
	c, err := net.Dial("unix", filepath.Join(r.dir, "events.sock"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	// The sidecar sends events to a reader from its first line on.
	lines := bufio.NewReader(c)
	_, err = lines.Peek(1)
	require.NoError(t, err, "wait for the first event")
	return &reader{t, c, bufio.NewScanner(lines)}
}

// next returns the next event of a name.
func (r *reader) next(name string) control.Event {
	r.t.Helper()
	_ = r.c.SetReadDeadline(time.Now().Add(20 * time.Second))
	for r.s.Scan() {
		var e control.Event
		if err := json.Unmarshal(r.s.Bytes(), &e); err != nil {
			r.t.Fatalf("the event %s is no JSON: %v", r.s.Text(), err)
		}
		if e.Event == name {
			return e
		}
	}
	r.t.Fatalf("no %s came: %v", name, r.s.Err())
	return control.Event{}
}

// isLeaseStored reports whether the store has a lease.
func (r *testSidecar) isLeaseStored(id string) bool {
	in, err := r.store.Inspect(context.Background(), leaseclient.InspectRequest{LeaseID: id, Deadline: newCall().Deadline})
	return err == nil && in.Lease.State == leaseclient.StateActive
}

func TestRetriedAcquireCannotBindLeaseToWorker(t *testing.T) {
	r := start(t)
	first := r.connect(t)
	id, _ := first.acquire(`{"target_id":"x","request_id":"one"}`)

	for _, tie := range []string{`"heartbeat_ms":1000`, `"bind":"connection"`} {
		_, code := r.connect(t).acquire(`{"target_id":"x","request_id":"one",` + tie + `}`)

		assert.Equal(t, string(leaseclient.CodeIdempotencyConflict), code, tie)
	}
	again, _ := first.acquire(`{"target_id":"x","request_id":"one"}`)
	assert.Equal(t, id, again, "the refused repetitions have changed the lease")
}

func TestLeaseEndsWithTheConnectionThatAcquiredIt(t *testing.T) {
	r := start(t)
	events := r.reader(t)
	for body, header := range map[string]string{`{"target_id":"x","bind":"socket"}`: "", `{"target_id":"x","bind":"connection"}`: "Connection: close\r\n"} {
		id, code := r.connect(t).acquire(body, header)
		assert.Empty(t, id, "%s: %s %s", body, header, code)
		assert.Equal(t, "invalid_lease_request", code, "%s: %s %s", body, header, id)
	}
	c := r.connect(t)
	kept, _ := c.acquire(`{"target_id":"kept"}`)
	id, _ := c.acquire(`{"target_id":"x","bind":"connection","request_id":"one"}`)
	// Repeated on another connection, which its worker has made since.
	second := r.connect(t)
	if again, _ := second.acquire(`{"target_id":"x","bind":"connection","request_id":"one"}`); again != id {
		t.Fatalf("%s, first %s", again, id)
	}
	_ = c.c.Close()
	if other, _ := second.acquire(`{"target_id":"other"}`); other == "" || !r.isLeaseStored(id) {
		t.Error("it ended with the first of two connections")
	}
	_ = second.c.Close()
	e := events.next(control.EventLost)
	assert.Equal(t, id, e.Lease.LeaseID, "%+v", e)
	assert.Equal(t, leaseclient.LossWorkerGone, e.Reason, "%+v", e)
	leasetest.EventuallyIn(t, 10*time.Second, "the lease is released", func() bool { return !r.isLeaseStored(id) })
	if !r.isLeaseStored(kept) {
		t.Error("an unbound lease ended with the connection")
	}
}

func TestBoundConnectionMayBeIdle(t *testing.T) {
	for _, tc := range []struct{ keeps, idle bool }{{false, true}, {true, false}, {true, true}} {
		near, far := net.Pipe()
		c := &controlConn{Conn: near, onClose: func(leases.Conn) {}}
		c.hasBoundLease.Store(tc.keeps)
		if tc.idle {
			trackIdle(c, http.StateIdle)
		}
		allowed := tc.keeps && tc.idle
		require.NoError(t, c.SetReadDeadline(time.Now().Add(-time.Second)))
		if allowed {
			go func() { _, _ = far.Write([]byte("x")) }()
		}
		_, err := c.Read(make([]byte, 1))
		assert.Equal(t, allowed, err == nil, "%+v: %v", tc, err)
		_, _ = c.Close(), far.Close()
	}
}

// TestBoundConnectionDoesNotDelayShutdown: its server must see that it is idle.
func TestBoundConnectionDoesNotDelayShutdown(t *testing.T) {
	logs, seen := observer.New(zap.WarnLevel)
	r := start(t, func(o *setup) { o.Logger = zap.New(logs) })
	id, code := r.connect(t).acquire(`{"target_id":"x","bind":"connection"}`)
	require.NotEmpty(t, id, code)
	assert.NoError(t, r.stop())
	for _, e := range seen.FilterMessageSnippet("did not finish").All() {
		t.Errorf("the shutdown has logged: %s %v", e.Message, e.ContextMap())
	}
}

// slowGate finishes what was accepted before when the test says so.
type slowGate struct {
	gate
	asked chan leaseclient.Ref
	done  chan struct{}
}

func (g *slowGate) SettleBefore(ctx context.Context, ref leaseclient.Ref) error {
	g.asked <- ref
	select {
	case <-g.done:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// use gives a sidecar the gate, and a store whose grants need it.
func (g *slowGate) use(o *setup) { o.Gate, o.Store = g, unsettledStore{o.Store} }

// unsettledStore grants leases whose earlier writes may be unfinished.
type unsettledStore struct{ leases.Store }

func (s unsettledStore) Acquire(ctx context.Context, r leaseclient.AcquireRequest) (*leaseclient.Acquired, error) {
	a, err := s.Store.Acquire(ctx, r)
	if err == nil {
		a.Settled = false
	}
	return a, err
}

func TestLeaseLostBeforeWorkerIsNotified(t *testing.T) {
	g := &slowGate{asked: make(chan leaseclient.Ref, 1), done: make(chan struct{})}
	r := start(t, g.use)
	code := make(chan string, 1)
	c := r.connect(t)
	go func() {
		_, got := c.acquire(`{"target_id":"x"}`)
		code <- got
	}()
	r.leases.Keeper((<-g.asked).LeaseID).Stop(leaseclient.LossRevoked)
	if got := <-code; got != "lease_lost" {
		t.Errorf("the worker is told %s", got)
	}
}

// TestLeaseIsReacquiredOnlyForItsOwnWorker: one that has just started knows no
// lease that it could speak of, and one that works on something else is not meant.
func TestLeaseIsReacquiredOnlyForItsOwnWorker(t *testing.T) {
	// The gate holds the first of four leases back until the reader is connected, so the reader cannot miss the loss.
	g := &slowGate{asked: make(chan leaseclient.Ref, 4), done: make(chan struct{})}
	r := start(t, func(o *setup) {
		id, err := leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: "env", ActorName: "a"}.Normalize()
		require.NoError(t, err)
		g.use(o)
		o.HeartbeatFirst = time.Second
		o.Fixed = &fixedtarget.Lease{
			Request: leaseclient.AcquireRequest{Identity: id, Owner: o.Owner, ExecutionID: "e", JobID: "j", TraceID: "t"}, OnLoss: fixedtarget.OnLossReacquire, Heartbeat: time.Second,
		}
	})
	events := r.reader(t)
	close(g.done)
	e := events.next(control.EventLost)
	require.Equal(t, leaseclient.LossWorkerSilent, e.Reason, "%+v", e)
	_, m := r.post(t, "/v1/leases/acquire", `{"target_id":"other"}`)
	l, _ := m["lease"].(map[string]any)
	events.next(control.EventAcquired)
	_, _ = fmt.Fprintf(events.c, "{\"bind\":%q}\n", l["lease_id"])
	events.next(control.EventBound)
	_, _ = r.post(t, "/v1/leases/acquire", `{"target_id":"third"}`)
	if e := events.next(control.EventAcquired); e.Lease.Identity.TargetID != "third" {
		t.Errorf("acquired for nobody: %+v", e.Lease)
	}
	r.reader(t)
	e = events.next(control.EventAcquired)
	assert.Equal(t, "env", e.Lease.Identity.TargetID, "%+v", e.Lease)
	assert.Equal(t, uint64(2), e.Lease.Token, "%+v", e.Lease)
}

func TestWorkerMessages(t *testing.T) {
	r := start(t)
	events := r.reader(t)
	say := func(format string, args ...any) { _, _ = fmt.Fprintf(events.c, format+"\n", args...) }
	_, m := r.post(t, "/v1/leases/acquire", `{"target_id":"x","heartbeat_ms":60000}`)
	l, _ := m["lease"].(map[string]any)
	id, _ := l["lease_id"].(string)

	for _, line := range []string{`nonsense`, `{}`, `{"alive":7}`, `{"alive":"a b"}`, `{"ack":"a","alive":"a"}`, `{"revoke":"a"}`, `[]`} {
		say("%s", line)
		e := events.next(control.EventRefused)
		assert.Equal(t, leaseclient.CodeInvalid, e.Code, "%s: %+v", line, e)
	}
	for _, word := range []string{"alive", "bind"} {
		say(`{%q:"lease_of_another"}`, word)
		e := events.next(control.EventRefused)
		assert.Equal(t, leaseclient.CodeLost, e.Code, "%s: %+v", word, e)
		assert.Equal(t, "lease_of_another", e.LeaseID, "%s: %+v", word, e)
	}
	// Bound twice to one connection is bound once.
	for range 2 {
		say(`{"bind":%q}`, id)
		e := events.next(control.EventBound)
		assert.Equal(t, id, e.LeaseID, "%+v", e)
	}
	// The worker of another bound lease says nothing. That lease is bound from its start, so no step must precede its end.
	id, code := r.connect(t).acquire(`{"target_id":"y","bind":"connection","heartbeat_ms":1000}`)
	require.NotEmpty(t, id, code)
	e := events.next(control.EventLost)
	assert.Equal(t, id, e.Lease.LeaseID, "%+v", e)
	assert.Equal(t, leaseclient.LossWorkerSilent, e.Reason, "%+v", e)
	say(`{"alive":%q}`, id)
	e = events.next(control.EventRefused)
	assert.Equal(t, leaseclient.CodeLost, e.Code, "%+v", e)
}

// releaseOutageStore is a store that cannot be reached for the first releases.
type releaseOutageStore struct {
	leases.Store
	left atomic.Int64
}

func (s *releaseOutageStore) Release(ctx context.Context, r leaseclient.ReleaseRequest) (*leaseclient.Released, error) {
	if s.left.Add(-1) >= 0 {
		return nil, &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "release"}
	}
	return s.Store.Release(ctx, r)
}

func TestLeaseIsReleasedWhenStoreRecovers(t *testing.T) {
	s := &releaseOutageStore{}
	s.left.Store(2)
	r := start(t, func(o *setup) {
		s.Store = o.Store
		o.Store = s
	})
	c := r.connect(t)
	id, _ := c.acquire(`{"target_id":"x","bind":"connection"}`)
	_ = c.c.Close()
	leasetest.Eventually(t, "it is released", func() bool { return !r.isLeaseStored(id) })
}

// TestInvalidWorkerMessagesAreThrottled: each of its words is a line of the log, or an
// event that is synced to disk.
func TestInvalidWorkerMessagesAreThrottled(t *testing.T) {
	logs, seen := observer.New(zap.InfoLevel)
	r := start(t, func(o *setup) { o.Logger = zap.New(logs) })
	events := r.reader(t)
	start := time.Now()
	for i := range 2 * loggedMessageBurst {
		_, _ = fmt.Fprintln(events.c, []string{"nonsense", `{"ack":"lease_of_nobody"}`}[i%2])
	}
	_, _ = fmt.Fprintln(events.c, `{"alive":"lease_of_nobody"}`)
	for e := events.next(control.EventRefused); e.LeaseID == ""; e = events.next(control.EventRefused) {
		continue
	}
	if took := time.Since(start); took < loggedMessageBurst*time.Second/loggedMessageRate*9/10 {
		t.Errorf("%d words were heard within %v", seen.Len(), took)
	}
}

// TestFixedLeaseExpiresDuringStartup: a store or a machine under load
// must not leave a sidecar that is never ready.
func TestFixedLeaseExpiresDuringStartup(t *testing.T) {
	g := &slowGate{asked: make(chan leaseclient.Ref, 2), done: make(chan struct{})}
	r := start(t, func(o *setup) {
		id, err := leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: "env", ActorName: "a"}.Normalize()
		require.NoError(t, err)
		g.use(o)
		o.Fixed = &fixedtarget.Lease{Request: leaseclient.AcquireRequest{Identity: id, Owner: o.Owner, ExecutionID: "e", JobID: "j", TraceID: "t"}, OnLoss: fixedtarget.OnLossStay}
	})
	first := <-g.asked
	r.endLease(t, first.LeaseID)
	r.leases.Keeper(first.LeaseID).Stop(leaseclient.LossExpired)
	next := <-g.asked
	assert.Equal(t, uint64(2), next.Token, "%+v", next)
	close(g.done)
}
