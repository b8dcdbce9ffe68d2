package valkeystore

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// server is a process of a test's own.
type server struct {
	port string
	dir  string
	args []string
	cmd  *exec.Cmd
	// user and password are the administrator's; empty where nobody has to log in.
	user, password string
}

// ports counts the ports that were tried. They begin anywhere, since several processes may run these tests at once.
var (
	ports     atomic.Int64
	firstPort = rand.Int64N(3000)
)

// freePort returns a port that nothing listens on. The port is below those that the kernel gives to
// connections, so it stays free while its server restarts.
func freePort(t *testing.T) (port string) {
	t.Helper()
	leasetest.Eventually(t, "a port is free", func() bool {
		port = strconv.FormatInt(7000+(firstPort+ports.Add(1))%3000, 10)
		// A process that another test starts at this moment would inherit the
		// listener, and answer in place of the server until it has been loaded.
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
		ln, err := net.Listen("tcp", "127.0.0.1:"+port)
		return err == nil && ln.Close() == nil
	})
	return port
}

// startServer starts a durable server with more settings and waits for it.
func startServer(t *testing.T, args ...string) *server {
	t.Helper()
	n := &server{port: freePort(t), dir: t.TempDir()}
	n.args = append([]string{
		"--bind", "127.0.0.1", "--port", n.port, "--dir", n.dir, "--logfile", filepath.Join(n.dir, "log"),
		"--appendonly", "yes", "--appendfsync", "always", "--save", "", "--repl-diskless-sync-delay", "0",
	}, args...)
	n.start(t)
	t.Cleanup(n.kill)
	return n
}

// startCluster starts a cluster of one node and returns the URL for it.
func startCluster(t *testing.T, args ...string) (n *server, url string) {
	t.Helper()
	n = startServer(t, append([]string{"--cluster-enabled", "yes", "--cluster-config-file", "nodes.conf"}, args...)...)
	n.do(t, "CLUSTER", "ADDSLOTSRANGE", "0", "16383")
	leasetest.Eventually(t, "the cluster is up", func() error { return n.ask(t.Context(), "SET", "x", "y").Error() })
	return n, n.url() + "?cluster=true"
}

// startSentinel starts a sentinel that watches a primary under the name
// "fence".
func startSentinel(t *testing.T, primary *server, quorum int) *server {
	t.Helper()
	n := &server{port: freePort(t), dir: t.TempDir()}
	conf := filepath.Join(n.dir, "sentinel.conf")
	text := fmt.Sprintf("bind 127.0.0.1\nport %s\ndir %s\nlogfile %s\nsentinel monitor fence 127.0.0.1 %s %d\n"+
		"sentinel down-after-milliseconds fence 500\nsentinel failover-timeout fence 3000\n",
		n.port, n.dir, filepath.Join(n.dir, "log"), primary.port, quorum)
	require.NoError(t, os.WriteFile(conf, []byte(text), 0o600))
	n.args = []string{conf, "--sentinel"}
	n.start(t)
	t.Cleanup(n.kill)
	return n
}

// start starts the process, again after it was killed.
func (n *server) start(t *testing.T) {
	t.Helper()
	n.cmd = exec.Command(serverURL(t, "FENCERIDER_TEST_VALKEY_SERVER"), n.args...)
	// Wait returns when nobody holds the output any more: neither the server nor a child of it that
	// still writes a file into its folder.
	n.cmd.Stdout = io.Discard
	require.NoError(t, n.cmd.Start())
	leasetest.Eventually(t, "the server on port "+n.port+" answers", n.ping)
}

// ping returns nil once the server replies to a command, even with an error. An open port is not
// enough, since the server opens its ports for TLS and for the cluster after that one.
func (n *server) ping() error {
	c, err := net.Dial("tcp", n.addr())
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	_ = c.SetDeadline(time.Now().Add(time.Second))
	if _, err := io.WriteString(c, "PING\r\n"); err != nil {
		return err
	}
	_, err = c.Read(make([]byte, 1))
	return err
}

// kill ends the process at once.
func (n *server) kill() {
	if n.cmd != nil {
		_ = n.cmd.Process.Kill()
		_ = n.cmd.Wait()
		n.cmd = nil
	}
}

func (n *server) addr() string { return net.JoinHostPort("127.0.0.1", n.port) }
func (n *server) url() string  { return "valkey://" + n.addr() }

// ask runs a command over a connection of its own.
func (n *server) ask(ctx context.Context, args ...string) valkey.ValkeyResult {
	c, err := valkey.NewClient(valkey.ClientOption{
		InitAddress: []string{n.addr()}, Username: n.user, Password: n.password, DisableCache: true, ForceSingleClient: true, DisableRetry: true,
		Dialer: net.Dialer{Timeout: time.Second}, ConnWriteTimeout: 2 * time.Second,
	})
	if err != nil {
		var none valkey.ValkeyResult
		return none
	}
	defer c.Close()
	return c.Do(ctx, c.B().Arbitrary(args...).Build())
}

// do runs a command that must work.
func (n *server) do(t *testing.T, args ...string) valkey.ValkeyResult {
	t.Helper()
	r := n.ask(t.Context(), args...)
	if err := r.Error(); err != nil && !valkey.IsValkeyNil(err) {
		log, _ := os.ReadFile(filepath.Join(n.dir, "log"))
		t.Fatalf("%v: %v\n%s", args, err, log[max(0, len(log)-2000):])
	}
	return r
}

// info reads one value of what the server says of itself; empty while it does not
// answer.
func (n *server) info(ctx context.Context, name string) string {
	text, err := n.ask(ctx, "INFO", "everything").ToString()
	if err != nil {
		return ""
	}
	for line := range strings.Lines(text) {
		if v, ok := strings.CutPrefix(line, name+":"); ok {
			return strings.TrimSpace(v)
		}
	}
	return ""
}

// cli runs valkey-cli, which lies beside the server.
func cli(t *testing.T, args ...string) string {
	t.Helper()
	program := filepath.Join(filepath.Dir(serverURL(t, "FENCERIDER_TEST_VALKEY_SERVER")), "valkey-cli")
	out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %v: %v\n%s", program, args, err, bytes.TrimSpace(out))
	}
	return string(out)
}

// openStore opens a store with a namespace of its own.
func openStore(t *testing.T, url string, mod ...func(*Options)) *Store {
	t.Helper()
	o := Options{URL: url, Namespace: "fencerider-" + strings.ReplaceAll(leaseclient.NewID("t"), "_", "-")}
	for _, m := range mod {
		m(&o)
	}
	s, err := Open(o)
	require.NoError(t, err, "open")
	t.Cleanup(s.Close)
	return s
}

// initStore makes the namespace.
func initStore(t *testing.T, s *Store, shards int) {
	t.Helper()
	_, err := s.Init(t.Context(), InitOptions{Shards: shards})
	require.NoError(t, err, "init")
}

// inShard returns an identity whose lock is in a shard.
func inShard(t *testing.T, shard, shards int, name string) leaseclient.Identity {
	t.Helper()
	for i := 0; ; i++ {
		id := testIdentity(name + strconv.Itoa(i))
		d, err := leaseclient.ParseLockKey(id.LockKey())
		require.NoError(t, err)
		if shardOf(d, shards) == shard {
			return id
		}
	}
}

// everyOperation goes through all that a store does, on one lock.
func everyOperation(t *testing.T, s *Store, id leaseclient.Identity, shards int) {
	t.Helper()
	ctx := t.Context()
	must := func(what string, err error) {
		t.Helper()
		require.NoError(t, err, what)
	}
	f := &fixture{Store: s}
	r := acquireRequest(id, "one")
	a, err := s.Acquire(ctx, r)
	must("acquire", err)
	l := a.Lease
	if again, err := s.Acquire(ctx, r); err != nil || !again.Replayed || again.Lease.LeaseID != l.LeaseID {
		t.Fatalf("acquire again: %+v %v", again, err)
	}
	_, err = s.Acquire(ctx, acquireRequest(id, "two"))
	wantCode(t, err, leaseclient.CodeConflict)
	n := renewRequest(l)
	for range 2 {
		_, err = s.Renew(ctx, n)
		must("renew", err)
	}
	_, err = s.Adopt(ctx, adoptRequest(l))
	must("adopt", err)
	_, err = s.Inspect(ctx, leaseclient.InspectRequest{Identity: id, Deadline: soon()})
	must("inspect", err)
	_, err = s.Inspect(ctx, leaseclient.InspectRequest{LeaseID: l.LeaseID, Deadline: soon()})
	must("inspect by lease id", err)
	for _, by := range []leaseclient.ListBy{leaseclient.ListByOwner, leaseclient.ListByTarget, leaseclient.ListByProgram} {
		leases, _ := f.collect(t, leaseclient.ListRequest{
			By: by, TenantID: id.TenantID, ProgramID: id.ProgramID, PrincipalID: l.PrincipalID, TargetNamespace: id.TargetNamespace, TargetID: id.TargetID,
		})
		found := false
		for _, got := range leases {
			found = found || got.LeaseID == l.LeaseID
		}
		if !found {
			t.Fatalf("list by %s misses the lease", by)
		}
	}
	// Commits that are accepted together are one entry of the log.
	together := &formatRun{fixture: f, lease: l, receipts: map[string]string{}, attempts: map[string]string{}}
	for _, st := range []step{
		beginStep(1, 0, 4, true), beginStep(2, 0, 2, true, "commit_1.0", "commit_1.1"),
		endStep([]string{"commit_1.2"}, leaseclient.OutcomeQuarantined, false, true, false),
		settleStep(leaseclient.ClaimOwn, []string{"commit_1.3"}, true, 1, leaseclient.OutcomeConfirmed, true),
		endStep([]string{"commit_2.0", "commit_2.1"}, leaseclient.OutcomeConfirmed, true, true, true),
	} {
		o := st.do(t, together)
		require.Empty(t, o.code, "%s: %+v", st.name, o)
	}
	if got, err := s.InFlight(ctx, id, soon()); err != nil || got != 0 || together.along != 1 {
		t.Fatalf("in flight: %d %v; %d requests took endings along", got, err, together.along)
	}
	if taken, err := s.Unquarantine(ctx, l.LockKey, "commit_1.2"); err != nil || taken != 1 {
		t.Fatalf("unquarantine: %d %v", taken, err)
	}
	name := digestText(id.LockKey())[:8]
	f.begin(t, l, name+"1", name+"2", name+"3")
	if got, err := s.InFlight(ctx, id, soon()); err != nil || got != 3 {
		t.Fatalf("in flight: %d %v", got, err)
	}
	log, err := s.LoggedOf(ctx, l.LockKey)
	must("read the log", err)
	if log.Total != 3 || len(log.Entries) != 3 || log.Identity != id || log.Entries[2].ID != "commit_"+name+"3" || log.Entries[0].Target != commit("").Target {
		t.Fatalf("logged: %+v", log)
	}
	if c := f.claim(t, l, leaseclient.ClaimOwn, settler, 0, name+"1"); len(c.Entries) != 1 {
		t.Fatalf("claimed %+v", c)
	}
	f.end(t, l, settler, leaseclient.OutcomeConfirmed, name+"1")
	must("unclaim", s.Unclaim(ctx, l.LockKey, settler))
	f.end(t, l, "", leaseclient.OutcomeQuarantined, name+"2")
	d, err := leaseclient.ParseLockKey(l.LockKey)
	must("lock key", err)
	shard := shardOf(d, shards)
	aside, err := s.Aside(ctx, shard, "", 10)
	must("list quarantined", err)
	if len(aside) != 1 || aside[0] != l.LockKey {
		t.Fatalf("aside: %v", aside)
	}
	q, err := s.Quarantined(ctx, l.LockKey, "commit_"+name+"2")
	must("read quarantined", err)
	if len(q) != 1 {
		t.Fatalf("quarantined: %v", q)
	}
	_, err = s.Unquarantine(ctx, l.LockKey, "commit_"+name+"2")
	must("unquarantine", err)
	_, _, err = s.Unsettled(ctx, shard, leaseclient.UnsettledCursor{}, 10)
	must("list unsettled", err)
	f.claim(t, l, leaseclient.ClaimSweep, settler, 0)
	forced := invalidateRequest(l, leaseclient.StateReleased)
	for range 2 {
		_, err = s.Invalidate(ctx, forced)
		must("force-release", err)
	}
	f.end(t, l, "", leaseclient.OutcomeConfirmed, name+"3")
	a, err = s.Acquire(ctx, acquireRequest(id, "two"))
	must("acquire after it", err)
	if a.Lease.Token != l.Token+1 {
		t.Fatalf("token %d after %d", a.Lease.Token, l.Token)
	}
	f.claim(t, a.Lease, leaseclient.ClaimBefore, settler, a.Lease.Token)
	release := releaseRequest(a.Lease)
	for range 2 {
		_, err = s.Release(ctx, release)
		must("release", err)
	}
	a, err = s.Acquire(ctx, acquireRequest(id, "one"))
	must("acquire once more", err)
	_, err = s.Invalidate(ctx, invalidateRequest(a.Lease, leaseclient.StateRevoked))
	must("revoke", err)
	h, err := s.History(ctx, leaseclient.HistoryRequest{Identity: id, Deadline: soon()})
	must("history", err)
	if len(h.Entries) != 3 || h.Entries[0].Lease.Token != l.Token+2 {
		t.Fatalf("history %+v", h.Entries)
	}
	must("ready", s.Ready(ctx))
}
