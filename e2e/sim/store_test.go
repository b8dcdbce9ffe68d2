package sim

import (
	"crypto/sha1"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"
)

// leaseStore is miniredis, with what it lacks of Valkey.
type leaseStore struct {
	*miniredis.Miniredis

	mu      sync.Mutex
	starts  int
	started time.Time
	// aged is the time up to which keys have expired.
	aged time.Time
	// digests maps the digest of a script to that of its changed text.
	digests map[string]string
}

func newLeaseStore(t *testing.T) *leaseStore {
	t.Helper()
	s := &leaseStore{Miniredis: miniredis.NewMiniRedis(), starts: 1, started: time.Now().Add(-time.Hour), aged: time.Now(), digests: map[string]string{}}
	// The first connection creates the server.
	c, err := s.Dial()
	if err != nil {
		t.Fatal(err)
	}
	_ = c.Close()
	s.Server().SetPreHook(s.intercept)
	return s
}

// intercept reports whether it has answered a command.
func (s *leaseStore) intercept(c *server.Peer, command string, args ...string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch command {
	case "INFO":
		c.WriteBulk(fmt.Sprintf("role:master\r\nconnected_slaves:0\r\nrun_id:%040[1]d\r\nmaster_replid:%040[1]d\r\nmaster_replid2:%040d\r\nuptime_in_seconds:%d\r\n"+
			"aof_enabled:1\r\naof_last_write_status:ok\r\nmaxmemory_policy:noeviction\r\n", s.starts, 0, time.Since(s.started)/time.Second))
		return true
	case "WAITAOF":
		c.WriteLen(2)
		c.WriteInt(1)
		c.WriteInt(0)
		return true
	case "EVAL":
		// miniredis cannot read the first line of a script, which has flags for Valkey.
		s.digests[digest(args[0])] = digest("--" + args[0])
		args[0] = "--" + args[0]
	case "EVALSHA":
		if changed, ok := s.digests[args[0]]; ok {
			args[0] = changed
		}
	}
	return false
}

func digest(script string) string { return fmt.Sprintf("%x", sha1.Sum([]byte(script))) }

// restart gives the server a new history with the same data.
func (s *leaseStore) restart() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.starts, s.started = s.starts+1, time.Now()
}

// storeConn is a connection to the store. miniredis expires keys only when it is told the time.
type storeConn struct {
	net.Conn
	s *leaseStore
}

// Write implements [net.Conn].
func (c storeConn) Write(b []byte) (int, error) {
	c.s.mu.Lock()
	passed := time.Since(c.s.aged)
	c.s.aged = time.Now()
	c.s.mu.Unlock()
	c.s.FastForward(passed)
	return c.Conn.Write(b)
}
