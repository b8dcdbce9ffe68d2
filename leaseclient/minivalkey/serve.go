package minivalkey

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"
)

const (
	// expireEvery is the minimum interval between scans for expired keys. Scans are expensive
	// because they read every key.
	expireEvery = 100 * time.Millisecond
	// writeTimeout is how long the server waits for a client to read its output before
	// disconnecting the client. All other clients are blocked during this wait.
	writeTimeout = time.Second
	// writeChunk is the number of bytes that a client must read within writeTimeout.
	writeChunk = 64 << 10
)

// Serve runs an initially empty in-memory server on l until ctx is done or the listener fails. The
// server reports that it has no persistence, so a lease store client will use it only if configured
// to allow a volatile store.
func Serve(ctx context.Context, l net.Listener) error {
	s := &store{redis: miniredis.NewMiniRedis(), expiredUpTo: wallClock()}
	// miniredis creates its server lazily, so open a throwaway connection to initialize it.
	first, err := s.redis.Dial()
	if err != nil {
		return err
	}
	_ = first.Close()
	defer s.redis.Close()
	var adapter Adapter
	process := Process{ID: rand.Uint64(), Started: time.Now()}
	s.redis.Server().SetPreHook(func(c *server.Peer, command string, args ...string) bool {
		return adapter.Intercept(process, c, command, args)
	})
	defer context.AfterFunc(ctx, func() { _ = l.Close() })()
	for {
		c, err := l.Accept()
		switch {
		case err == nil:
			s.redis.Server().ServeConn(client{c, s})
		case ctx.Err() != nil:
			return nil
		default:
			return err
		}
	}
}

// store wraps miniredis to make its keys expire in real time.
type store struct {
	redis *miniredis.Miniredis

	mu sync.Mutex
	// expiredUpTo is the time to which key expiry was last advanced.
	expiredUpTo time.Time
}

// wallClock returns the current wall clock time, which is the time that Lua scripts see. It strips
// the monotonic reading, because the monotonic clock stops while the machine is suspended.
func wallClock() time.Time { return time.Now().Round(0) }

// expire deletes expired keys. miniredis expires keys only when its clock is advanced explicitly.
func (s *store) expire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := wallClock()
	if passed := now.Sub(s.expiredUpTo); passed.Abs() >= expireEvery {
		s.expiredUpTo = now
		s.redis.FastForward(passed)
	}
}

// client is the server side of a client connection.
type client struct {
	net.Conn
	store *store
}

// Read implements [net.Conn].
func (c client) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.store.expire()
	return n, err
}

// Write implements [net.Conn]. It closes the connection if the client stops reading, for example
// because the client was suspended with Ctrl-Z.
func (c client) Write(b []byte) (written int, err error) {
	for written < len(b) {
		_ = c.SetWriteDeadline(time.Now().Add(writeTimeout))
		n, err := c.Conn.Write(b[written:min(len(b), written+writeChunk)])
		if written += n; err != nil {
			_ = c.Close()
			return written, err
		}
	}
	return written, nil
}
