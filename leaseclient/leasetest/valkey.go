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

// Valkey is an in-memory server that runs the real scripts inside a synctest bubble.
type Valkey struct {
	redis   *miniredis.Miniredis
	adapter minivalkey.Adapter

	mu      sync.Mutex
	starts  int
	backups int
	started time.Time
	// expiredUpTo is the time up to which keys have expired.
	expiredUpTo time.Time
	// clockError is how far the server's clock is ahead. It is nil until a test sets the clock.
	clockError *time.Duration
	conns      []net.Conn
	// fastCalls counts the calls that the fast path of a script has served.
	fastCalls int
}

// newValkey returns a server that has run for an hour, and does not listen.
func newValkey() *Valkey {
	return &Valkey{
		redis: miniredis.NewMiniRedis(), adapter: minivalkey.Adapter{Edit: echoFastPath},
		starts: 1, started: time.Now().Add(-time.Hour), expiredUpTo: time.Now(),
	}
}

// ExampleValkey returns the URL of a server for an example, which cannot skip itself as a test can. The server is the
// real one in a [SkipsForbidden] run. Otherwise it runs in memory, until stop is called.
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

// NewValkey starts a server that ends with the test.
func NewValkey(t testing.TB) *Valkey {
	t.Helper()
	s := newValkey()
	// The first connection creates the server.
	c, err := s.Dial()
	require.NoError(t, err)
	_ = c.Close()
	s.redis.Server().SetPreHook(s.intercept)
	t.Cleanup(func() {
		s.redis.Close()
		// The client library ends its last goroutines with timers.
		<-time.After(2 * time.Minute)
	})
	return s
}

// Dial opens a connection.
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

// Link returns a link to the server. Clients connect with [Link.Dial]. Such a link must not hold or slow
// its traffic: virtual time stands still while a goroutine waits for a mutex.
func (s *Valkey) Link(t testing.TB) *Link {
	return newLink(t, "", func(string) (net.Conn, error) { return s.Dial() })
}

// intercept handles the commands that miniredis lacks, and reports whether it has replied.
func (s *Valkey) intercept(c *server.Peer, command string, args ...string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if command == "ECHO" {
		s.fastCalls++
	}
	if command == "ACL" && len(args) > 0 && args[0] == "DRYRUN" {
		c.WriteOK() // miniredis permits every command
		return true
	}
	return s.adapter.Intercept(minivalkey.Process{ID: uint64(s.starts), Started: s.started, Durable: true}, c, command, args)
}

// echoFastPath makes a script call ECHO when its fast path has served a call.
func echoFastPath(script string) string {
	return strings.Replace(script, "if done then", "if done and redis.call('ECHO', 'fast path') then", 1)
}

// FastCalls returns how many calls the fast paths of the scripts have served.
func (s *Valkey) FastCalls() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fastCalls
}

// Keys returns the names of all keys.
func (s *Valkey) Keys() []string { return s.redis.Keys() }

// Restart closes all connections, and gives the server a new run id with the same data.
func (s *Valkey) Restart() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.conns {
		_ = c.Close()
	}
	s.starts, s.started, s.conns = s.starts+1, time.Now(), nil
}

// SetClockError has the server's clock run ahead by d from now on, or behind if d is negative.
func (s *Valkey) SetClockError(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clockError = &d
}

// Backup copies the data. restore restarts the server with that copy, so that the server has forgotten
// everything since. It can be called at any later time, and more than once.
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

// copyDatabase replaces one database by a copy of another.
func (s *Valkey) copyDatabase(from, to int) {
	synctest.Wait()
	s.redis.DB(to).FlushDB()
	for _, key := range s.redis.DB(from).Keys() {
		_ = s.redis.Copy(from, key, to, key) // only a missing key fails
	}
}

// expiringConn is a connection to the store. miniredis expires keys only when it is told the time.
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
