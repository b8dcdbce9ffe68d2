package valkeystore

import (
	"errors"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/socket"
)

// startNamedPrimary starts a primary with a replica that is in step, and a name that leads to the
// primary.
func startNamedPrimary(t *testing.T) (old, next *server, name *leasetest.Link) {
	t.Helper()
	old = startServer(t)
	next = startServer(t, "--replicaof", "127.0.0.1 "+old.port)
	name = leasetest.NewLink(t, old.addr())
	return old, next, name
}

// awaitSync waits until a replica has everything.
func awaitSync(t *testing.T, old, next *server) {
	t.Helper()
	leasetest.Eventually(t, "the replica is in step", func() bool {
		return next.info(t.Context(), "master_link_status") == "up" && next.info(t.Context(), "slave_repl_offset") == old.info(t.Context(), "master_repl_offset")
	})
}

// TestClientLeavesADemotedPrimary: a name leads to the new primary, and the old
// one keeps its connections and refuses writes. No lease is lost for it.
func TestClientLeavesADemotedPrimary(t *testing.T) {
	t.Parallel()
	old, next, name := startNamedPrimary(t)
	s := openStore(t, "valkey://"+name.Addr(), func(o *Options) { o.TrustHistory = true })
	initStore(t, s, 4)
	f := &fixture{Store: s}
	l := f.acquire(t, testIdentity("a"), "one").Lease
	notices := watch(t, s)
	awaitSync(t, old, next)
	next.do(t, "REPLICAOF", "NO", "ONE")
	old.do(t, "REPLICAOF", "127.0.0.1", next.port)
	name.Redirect(next.addr())
	leasetest.Eventually(t, "the lease is renewed at the new primary", func() bool {
		_, err := s.Renew(t.Context(), renewRequest(l))
		code := leaseclient.CodeOf(err)
		if err != nil {
			require.Equal(t, leaseclient.CodeUnavailable, code, "%v", err)
		}
		return err == nil
	})
	assert.NoError(t, s.Ready(t.Context()))
	// Whoever waits for notices hears of them there, too.
	leasetest.Eventually(t, "a release is told", func() bool {
		l := f.acquire(t, testIdentity(leaseclient.NewID("b")), "one").Lease
		f.release(t, l)
		for {
			select {
			case n := <-notices:
				if n.LeaseID == l.LeaseID {
					return true
				}
			case <-time.After(100 * time.Millisecond):
				return false
			}
		}
	})
}

func TestCallThatReachesAReplicaRedials(t *testing.T) {
	t.Parallel()
	primary, replica, name := startNamedPrimary(t)
	name.Redirect(replica.addr())
	var clock leasetest.Clock
	s := openStore(t, "valkey://"+name.Addr(), func(o *Options) { o.Clock = &clock })
	initStore(t, openStore(t, primary.url(), func(o *Options) { o.Namespace = s.opts.Namespace }), 1)
	_, err := s.Shards(t.Context())
	require.ErrorIs(t, err, errNotPrimary)
	name.Redirect(primary.addr())
	clock.Suspend(minClientAge)
	(&fixture{Store: s}).acquire(t, testIdentity("a"), "one")
}

// TestConnectionsHaveAMaxLifetime: the old server still takes itself for the primary, and
// only the name says otherwise.
func TestConnectionsHaveAMaxLifetime(t *testing.T) {
	t.Parallel()
	old, next, name := startNamedPrimary(t)
	s := openStore(t, "valkey://"+name.Addr(), func(o *Options) { o.TrustHistory, o.ConnectionLife = true, time.Second })
	initStore(t, s, 4)
	l := (&fixture{Store: s}).acquire(t, testIdentity("a"), "one").Lease
	awaitSync(t, old, next)
	next.do(t, "REPLICAOF", "NO", "ONE")
	name.Redirect(next.addr())
	record := (&fixture{Store: s, ns: s.opts.Namespace}).key(t, "lease", l.Identity)
	renewedAt := func(n *server) int64 {
		at, err := n.do(t, "HGET", record, "renewed_at").AsInt64()
		require.NoError(t, err)
		return at
	}
	leasetest.Eventually(t, "renewals go to the server behind the name", func() bool {
		_, err := s.Renew(t.Context(), renewRequest(l))
		require.NoError(t, err, "renew")
		return renewedAt(next) > renewedAt(old)
	})
}

// TestCallAfterARestartIsNeverUnknown: the connections of before are closed, and whoever uses
// one of them has sent nothing.
func TestCallAfterARestartIsNeverUnknown(t *testing.T) {
	t.Parallel()
	n := startServer(t)
	s := openStore(t, n.url(), func(o *Options) { o.TrustHistory = true })
	initStore(t, s, 4)
	f := &fixture{Store: s}
	for round := range 3 {
		l := f.acquire(t, testIdentity(leaseclient.NewID("a")), "one").Lease
		n.stop(t)
		n.start(t)
		leasetest.Eventually(t, "a lease is acquired and one renewed", func() bool {
			_, err := s.Acquire(t.Context(), acquireRequest(testIdentity(leaseclient.NewID("b")), "one"))
			_, renewed := s.Renew(t.Context(), renewRequest(l))
			for _, err := range []error{err, renewed} {
				if code := leaseclient.CodeOf(err); err != nil && code != leaseclient.CodeUnavailable {
					t.Fatalf("round %d: %v", round, err)
				}
			}
			return err == nil && renewed == nil
		})
	}
}

// TestOnlyAnUnsentCallHasAKnownOutcome: the library gives the error that ends a connection to every call on it. One of them was
// sent and may have run, the next one was not.
func TestOnlyAnUnsentCallHasAKnownOutcome(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { _ = ln.Close() }()
	near, err := net.Dial("tcp", ln.Addr().String())
	require.NoError(t, err)
	c := &trackedConn{Conn: near, dialled: near}
	defer func() { _ = c.Close() }()
	far, err := ln.Accept()
	require.NoError(t, err)
	b := make([]byte, 16)
	_, err = far.Write([]byte("greeting"))
	require.NoError(t, err)
	_, err = c.Read(b)
	require.NoError(t, err)
	sent := sendSeq.Add(1)
	_, err = c.Write([]byte("script"))
	require.NoError(t, err)
	_, err = far.Read(b)
	require.NoError(t, err)
	_ = far.Close()
	leasetest.Eventually(t, "the end has arrived", func() bool { return socket.Peek(near) == socket.HungUp })
	next := sendSeq.Add(1)
	for _, f := range []func([]byte) (int, error){c.Write, c.Read, c.Write} {
		_, err := f(b)
		e, ok := errors.AsType[*connClosedError](err)
		if !ok {
			t.Fatalf("%v is no end of the connection", err)
		}
		if e.written < sent || e.written >= next {
			t.Errorf("%v: the last write has number %d, the calls have %d and %d", err, e.written, sent, next)
		}
	}
}
