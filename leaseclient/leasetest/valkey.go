package leasetest

import (
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/minivalkey"
)

// Valkey is an in-memory Valkey substitute that runs the lease store's real Lua scripts inside a
// synctest bubble.
type Valkey struct {
	redis   *miniredis.Miniredis
	adapter minivalkey.Adapter

	mu      sync.Mutex
	starts  int
	backups int
	started time.Time
	// expiredUpTo is the time to which key expiry was last advanced.
	expiredUpTo time.Time
	// clockError is how far the server's clock is ahead of the test's clock. It is nil until
	// SetClockError is called.
	clockError *time.Duration
	conns      []net.Conn
	// fastCalls counts the script calls that were handled by a script's fast path.
	fastCalls int
}

// newValkey returns a server that reports an uptime of one hour and isn't listening on a socket.
func newValkey() *Valkey {
	return &Valkey{
		redis: miniredis.NewMiniRedis(), adapter: minivalkey.Adapter{Edit: echoFastPath},
		starts: 1, started: time.Now().Add(-time.Hour), expiredUpTo: time.Now(),
	}
}

// ExampleValkey returns a Valkey URL for use in Go examples, which can't be skipped the way tests
// can. If [SkipsForbidden] is true, it returns the URL of the real test server. Otherwise it starts
// an in-memory server that runs until stop is called.
func ExampleValkey() (url string, stop func()) {
	if SkipsForbidden() {
		return os.Getenv("FENCERIDER_TEST_VALKEY_URL"), func() {}
	}
	s := newValkey()
	if err := s.redis.Start(); err != nil {
		panic(err)
	}
	s.redis.Server().SetPreHook(s.intercept)
	return "valkey://" + s.redis.Addr(), s.redis.Close
}

// NewValkey starts an in-memory server that is shut down when the test finishes.
func NewValkey(t testing.TB) *Valkey {
	t.Helper()
	s := newValkey()
	// miniredis creates its server lazily, so open a throwaway connection to initialize it.
	c, err := s.Dial()
	require.NoError(t, err)
	_ = c.Close()
	s.redis.Server().SetPreHook(s.intercept)
	t.Cleanup(func() {
		s.redis.Close()
		// Advance virtual time so that the Valkey client's remaining goroutines, which wait on
		// timers, can exit.
		<-time.After(2 * time.Minute)
	})
	return s
}

// Dial opens an in-memory connection to the server.
func (s *Valkey) Dial() (net.Conn, error) {
	c, err := s.redis.Dial()
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns = append(s.conns, c)
	return expiringConn{c, s}, nil
}

// Link returns a [Link] to the server, which clients connect to with [Link.Dial]. Don't hold back
// or throttle this link's traffic, because virtual time can't advance while a goroutine is blocked
// on a mutex.
func (s *Valkey) Link(t testing.TB) *Link {
	return newLink(t, "", func(string) (net.Conn, error) { return s.Dial() })
}

// intercept handles the commands that miniredis doesn't support, and reports whether it replied to
// the command.
func (s *Valkey) intercept(c *server.Peer, command string, args ...string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if command == "ECHO" {
		s.fastCalls++
	}
	if command == "ACL" && len(args) > 0 && args[0] == "DRYRUN" {
		c.WriteOK() // miniredis has no ACLs, so every command is allowed.
		return true
	}
	return s.adapter.Intercept(minivalkey.Process{ID: uint64(s.starts), Started: s.started, Durable: true}, c, command, args)
}

// echoFastPath rewrites a Lua script to call ECHO whenever the script's fast path handles a call,
// so that the server can count those calls.
func echoFastPath(script string) string {
	return strings.Replace(script, "if done then", "if done and redis.call('ECHO', 'fast path') then", 1)
}

// FastCalls returns the number of script calls that were handled by a script's fast path.
func (s *Valkey) FastCalls() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fastCalls
}

// Keys returns the names of all keys.
func (s *Valkey) Keys() []string { return s.redis.Keys() }

// Restart simulates a server restart without data loss. It closes all connections and changes the
// server's run_id.
func (s *Valkey) Restart() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.conns {
		_ = c.Close()
	}
	s.starts, s.started, s.conns = s.starts+1, time.Now(), nil
}

// SetClockError sets the server's clock ahead of the test's clock by d, or behind it if d is
// negative.
func (s *Valkey) SetClockError(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clockError = &d
}

// Backup takes a snapshot of the server's data. Calling restore restarts the server from that
// snapshot, which discards all later writes. restore can be called at any time, and more than once.
func (s *Valkey) Backup() (restore func()) {
	s.mu.Lock()
	s.backups++
	backup := s.backups
	s.mu.Unlock()
	s.copyDatabase(0, backup)
	return func() {
		s.copyDatabase(backup, 0)
		s.Restart()
	}
}

// copyDatabase replaces the contents of the database numbered to with a copy of the database
// numbered from.
func (s *Valkey) copyDatabase(from, to int) {
	synctest.Wait()
	s.redis.DB(to).FlushDB()
	for _, key := range s.redis.DB(from).Keys() {
		_ = s.redis.Copy(from, key, to, key) // Copy fails only if the key no longer exists.
	}
}

// expiringConn is a client connection that advances the miniredis clock before each write.
// miniredis expires keys only when its clock is advanced explicitly.
type expiringConn struct {
	net.Conn
	s *Valkey
}

// Write implements [net.Conn].
func (c expiringConn) Write(b []byte) (int, error) {
	c.s.mu.Lock()
	passed := time.Since(c.s.expiredUpTo)
	c.s.expiredUpTo = time.Now()
	clockError := c.s.clockError
	c.s.mu.Unlock()
	if clockError != nil {
		c.s.redis.SetTime(time.Now().Add(*clockError))
	}
	c.s.redis.FastForward(passed)
	return c.Conn.Write(b)
}
