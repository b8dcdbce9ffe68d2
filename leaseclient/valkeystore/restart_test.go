package valkeystore

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// shippedServer starts a server with the two files of deploy/valkey. Only the password is
// filled in. Change, when set, changes the user list. The test reads as an administrator,
// whose line stands behind the shipped ones.
func shippedServer(t *testing.T, change func(acl string) string) *server {
	t.Helper()
	b, err := os.ReadFile("../../deploy/valkey/users.acl")
	require.NoError(t, err)
	sum := func(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }
	list := strings.ReplaceAll(string(b), "@PASSWORD_SHA256@", sum(password))
	if change != nil {
		list = change(list)
	}
	n := &server{port: freePort(t), dir: t.TempDir(), user: "admin", password: "admin-" + password}
	acl := filepath.Join(n.dir, "users.acl")
	require.NoError(t, os.WriteFile(acl, []byte(list+"user admin on #"+sum(n.password)+" ~* &* +@all\n"), 0o600))
	n.args = []string{"../../deploy/valkey/valkey.conf", "--bind", "127.0.0.1", "--port", n.port, "--dir", n.dir, "--logfile", filepath.Join(n.dir, "log"), "--aclfile", acl}
	n.start(t)
	t.Cleanup(n.kill)
	return n
}

// stop ends the process as an operator does, and waits for it.
func (n *server) stop(t *testing.T) {
	t.Helper()
	require.NoError(t, n.cmd.Process.Signal(syscall.SIGTERM))
	if err := n.cmd.Wait(); err != nil {
		t.Fatalf("the server ended with %v", err)
	}
	n.cmd = nil
}

// contents reads every key of the server: its type, its values in an order of their own,
// and when it expires.
func (n *server) contents(t *testing.T) map[string]string {
	t.Helper()
	keys, err := n.do(t, "KEYS", "*").AsStrSlice()
	require.NoError(t, err)
	read := map[string][]string{
		"hash": {"HGETALL"}, "zset": {"ZRANGE", "0", "-1", "WITHSCORES"}, "list": {"LRANGE", "0", "-1"}, "stream": {"XRANGE", "-", "+"},
	}
	out := make(map[string]string)
	for _, key := range keys {
		kind, err := n.do(t, "TYPE", key).ToString()
		how, known := read[kind]
		if err != nil || !known {
			t.Fatalf("%s has the type %q: %v", key, kind, err)
		}
		expires, err := n.do(t, "PEXPIRETIME", key).AsInt64()
		require.NoError(t, err)
		all, err := n.do(t, append([]string{how[0], key}, how[1:]...)...).ToAny()
		require.NoError(t, err)
		out[key] = fmt.Sprint(kind, " ", expires, " ", all) // fmt sorts a map by its keys
	}
	return out
}

// TestCleanRestartWithTheShippedFilesKeepsEverything: an operator restarts the lease store,
// set up as deploy/valkey says.
func TestCleanRestartWithTheShippedFilesKeepsEverything(t *testing.T) {
	t.Parallel()
	n := shippedServer(t, nil)
	s := openStore(t, n.url(), asShipped, withLongTimeouts, withRegistry(t))
	initStore(t, s, 4)
	f := &fixture{Store: s}
	everyOperation(t, s, testIdentity("a"), 4)
	held := f.acquireLong(t, testIdentity("held"), "one")
	f.begin(t, held, "1", "2")
	before := n.contents(t)
	if len(before) < 20 {
		t.Fatalf("the store has only %d keys: %v", len(before), before)
	}
	ageClient(s)
	n.stop(t)
	n.start(t)
	leasetest.Eventually(t, "the server has read its files", func() bool { return n.info(t.Context(), "loading") == "0" })
	after := n.contents(t)
	for key, was := range before {
		if after[key] != was {
			t.Errorf("%s was\n%s\nand is\n%s", key, was, after[key])
		}
	}
	if len(after) != len(before) {
		t.Errorf("%d keys, before %d", len(after), len(before))
	}
	log, err := os.ReadFile(filepath.Join(n.dir, "log"))
	if err != nil || strings.Contains(string(log), "NOPERM") {
		t.Errorf("the server refused a part of its own file: %v\n%s", err, log)
	}
	// The lease of before stands, and what was accepted under it is still there.
	leasetest.Eventually(t, "the lease is renewed", func() error {
		_, err := s.Renew(t.Context(), renewRequest(held))
		return err
	})
	logged, err := s.LoggedOf(t.Context(), held.LockKey)
	if err != nil || logged.Total != 2 {
		t.Errorf("%d accepted commits are left: %v", logged.Total, err)
	}
	leasetest.Eventually(t, "nobody else gets the lease", func() bool {
		_, err := s.Acquire(t.Context(), acquireRequest(held.Identity, "two"))
		if err == nil {
			t.Fatal("somebody else got it")
		}
		return leaseclient.CodeOf(err) == leaseclient.CodeConflict
	})
}

func TestNobodyLogsInAsTheShippedDefaultUser(t *testing.T) {
	t.Parallel()
	n := shippedServer(t, nil)
	for command, want := range map[string]string{
		"PING": "-NOAUTH", `AUTH ""`: "-WRONGPASS", "AUTH " + password: "-WRONGPASS", `AUTH default ""`: "-WRONGPASS", "AUTH default " + password: "-WRONGPASS",
	} {
		c, err := net.Dial("tcp", n.addr())
		require.NoError(t, err)
		_, _ = io.WriteString(c, command+"\r\n")
		answer, err := bufio.NewReader(c).ReadString('\n')
		_ = c.Close()
		if err != nil || !strings.HasPrefix(answer, want) {
			t.Errorf("%s is answered %q, %v", command, answer, err)
		}
	}
}

func TestACLThatLosesDataOnRestartIsDetected(t *testing.T) {
	t.Parallel()
	first := func(acl string) string {
		return strings.Replace(strings.Replace(acl, "default off ~* &* +@all", "default off", 1), " +acl|dryrun", "", 1)
	}
	for name, tc := range map[string]struct {
		change func(acl string) string
		want   leaseclient.Replay
	}{
		"as shipped":              {nil, leaseclient.ReplayWhole},
		"of the first release":    {first, leaseclient.ReplayHidden},
		"default without rights":  {func(acl string) string { return strings.Replace(acl, "default off ~* &* +@all", "default off", 1) }, leaseclient.ReplayPartial},
		"default without a right": {func(acl string) string { return strings.Replace(acl, "+@all", "+@all -ltrim", 1) }, leaseclient.ReplayPartial},
		"default with other keys": {func(acl string) string { return strings.Replace(acl, "~*", "~other*", 1) }, leaseclient.ReplayPartial},
	} {
		t.Run(name, func(t *testing.T) {
			n := shippedServer(t, tc.change)
			var alerts []Alert
			s := openStore(t, n.url(), asShipped, func(o *Options) { o.OnAlert = func(a Alert) { alerts = append(alerts, a) } })
			initStore(t, s, 1)
			if x, err := s.Examine(t.Context()); err != nil || x.Replay != tc.want {
				t.Errorf("found %q, %v, want %q", x.Replay, err, tc.want)
			}
			for range 3 {
				assert.NoError(t, s.Ready(t.Context()))
			}
			switch {
			case tc.want == leaseclient.ReplayWhole && len(alerts) > 0, tc.want != leaseclient.ReplayWhole && len(alerts) != 1:
				t.Errorf("alerts: %+v", alerts)
			case len(alerts) == 1 && (alerts[0].Kind != AlertReplay || !strings.Contains(alerts[0].Err.Error(), "ACL SETUSER default off ~* &* +@all")):
				t.Errorf("alert %+v", alerts[0])
			}
			// What the alert says is what helps.
			n.do(t, "ACL", "SETUSER", "default", "off", "~*", "&*", "+@all")
			n.do(t, "ACL", "SETUSER", "fencerider", "+acl|dryrun")
			n.do(t, "ACL", "SAVE")
			if x, err := s.Examine(t.Context()); err != nil || x.Replay != leaseclient.ReplayWhole {
				t.Errorf("after that: %q, %v", x.Replay, err)
			}
		})
	}
}

// TestServerThatDiedInTheMiddleOfAScriptLosesNothingLater: what it acknowledges after its next
// start is there after the one behind that, too.
func TestServerThatDiedInTheMiddleOfAScriptLosesNothingLater(t *testing.T) {
	t.Parallel()
	n := shippedServer(t, nil)
	s := openStore(t, n.url(), asShipped, withRegistry(t))
	initStore(t, s, 4)
	f := &fixture{Store: s}
	f.acquire(t, testIdentity("a"), "one")
	n.kill()
	files, err := filepath.Glob(filepath.Join(n.dir, "appendonlydir", "*.incr.aof"))
	require.NoError(t, err)
	require.Len(t, files, 1)
	info, err := os.Stat(files[0])
	require.NoError(t, err)
	require.NoError(t, os.Truncate(files[0], info.Size()-20))
	n.start(t)
	var held leaseclient.Lease
	leasetest.Eventually(t, "a lease is acquired", func() error {
		a, err := s.Acquire(t.Context(), acquireRequest(testIdentity("b"), "one"))
		if err == nil {
			held = a.Lease
		}
		return err
	})
	leasetest.Eventually(t, "the file is written anew", func() bool {
		return n.info(t.Context(), "aof_rewrite_in_progress") == "0" && n.info(t.Context(), "aof_rewrite_scheduled") == "0" && n.info(t.Context(), "aof_rewrites") != "0"
	})
	before := n.contents(t)
	n.stop(t)
	n.start(t)
	leasetest.Eventually(t, "the server has read its files", func() bool { return n.info(t.Context(), "loading") == "0" })
	after := n.contents(t)
	for key, was := range before {
		if after[key] != was {
			t.Errorf("%s was\n%s\nand is\n%s", key, was, after[key])
		}
	}
	if len(after) != len(before) || len(after) == 0 || held.LeaseID == "" {
		t.Errorf("%d keys, before %d", len(after), len(before))
	}
}

func TestReleaseAdmitsNothingUnderARevivedLease(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	l := r.acquirePerJob(t, testIdentity("a")).Lease
	restore := r.backup(t)
	restart()
	r.raw(t, "HSET", r.keyOf("lease", "a"), "acquired_at", "1", "renewed_at", "1", "expires_at", "2")
	r.runOneJob(t, "a")
	restore()
	restart()
	r.releasePerJob(t, l, leaseclient.ErrNotIdle)
	wantCode(t, r.write(t, l), leaseclient.CodeLost)
}

// TestRegisteredJobLeaseStaysInvalidAfterARollback has the lease of a job that is registered, and a successor that need not be.
func TestRegisteredJobLeaseStaysInvalidAfterARollback(t *testing.T) {
	t.Parallel()
	for name, format := range map[string]int{"across an upgrade": 2, "while its lock ceases to be shared": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, restart := restartable(t, format)
			r.release(t, r.acquire(t, testIdentity("a"), "one").Lease)
			l := r.acquirePerJob(t, testIdentity("a")).Lease
			_, err := r.Upgrade(t.Context(), false)
			require.NoError(t, err)
			require.NoError(t, r.write(t, l))
			r.raw(t, "DEL", r.keyOf("shared", "a"))
			restore := r.backup(t)
			r.releasePerJob(t, l, nil)
			r.runOneJob(t, "a")
			restore()
			restart()
			// The process that has released the lease refuses it in any case.
			wantCode(t, r.newClient(t).write(t, l), leaseclient.CodeLost)
			wantCode(t, r.write(t, l), leaseclient.CodeLost)
		})
	}
}

// ageHeld moves the holder's own record of a lease into the past, as if time had passed.
func (r *registryFixture) ageHeld(l leaseclient.Lease, by time.Duration) {
	r.held.mu.Lock()
	defer r.held.mu.Unlock()
	r.held.expiries[l.LeaseID] -= by
}

// After a restart a job's lease commits only if its holder knows that the lease has never run out.
func TestJobThatOutlastsItsTTLKeepsItsLeaseAcrossARestart(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	const ttl = 5 * time.Minute
	renewed := func(target string, after time.Duration) leaseclient.Lease {
		request := acquireRequest(testIdentity(target), "one")
		request.Brief, request.TTL = true, ttl
		a, err := r.Acquire(t.Context(), request)
		require.NoError(t, err)
		r.ageHeld(a.Lease, after)
		_, err = r.Renew(t.Context(), renewRequest(a.Lease))
		require.NoError(t, err)
		r.ageHeld(a.Lease, ttl*2/3)
		return a.Lease
	}
	inTime, late := renewed("in-time", ttl*2/3), renewed("late", ttl)
	restart()
	assert.NoError(t, r.write(t, inTime), "a lease that was renewed in time")
	wantCode(t, r.write(t, late), leaseclient.CodeLost)
}

// The holder does not know of the revocation, and the registry has missed it. Only the successor's entry in the
// registry can refuse the lease when it comes back.
func TestRevivedRevokedLeaseCannotWriteAfterItsSuccessor(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	refusing := &refusingRegistry{Registry: r.registry}
	refusing.down.Store(true)
	admin := r.newClient(t, func(o *Options) { o.Registry = refusing })
	revoked := r.acquirePerJob(t, testIdentity("a")).Lease
	restore := r.backup(t)
	_, err := admin.Invalidate(t.Context(), invalidateRequest(revoked, leaseclient.StateRevoked))
	wantCode(t, err, leaseclient.CodeOutcomeUnknown)
	r.newClient(t).runOneJob(t, "a")
	restore()
	restart()
	wantCode(t, r.write(t, revoked), leaseclient.CodeLost)
}
