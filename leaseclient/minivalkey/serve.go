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
	// expireEvery is the shortest pause between two searches for expired keys. A search reads every key.
	expireEvery = 100 * time.Millisecond
	// writeTimeout is how long a client may leave the server's output unread. The server waits meanwhile, for all of its clients.
	writeTimeout = time.Second
	// writeChunk is the output that a client must read within writeTimeout.
	writeChunk = 64 << 10
)

// Serve runs an empty server until ctx ends or the listener fails. The server has no disk, and says so: only a client that
// allows a volatile store accepts it.
func Serve(ctx context.Context, l net.Listener) error {
	s := &store{redis: miniredis.NewMiniRedis(), expiredUpTo: wallClock()}
	// The first connection creates the server.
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

// store is the data of a server.
type store struct {
	redis *miniredis.Miniredis

	mu sync.Mutex
	// expiredUpTo is the time up to which keys have expired.
	expiredUpTo time.Time
}

// wallClock returns the time that scripts see. Unlike the monotonic clock, it runs on while the machine sleeps.
func wallClock() time.Time { return time.Now().Round(0) }

// expire deletes the keys whose time is over. miniredis does that only when it is told the time.
func (s *store) expire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := wallClock()
	if passed := now.Sub(s.expiredUpTo); passed.Abs() >= expireEvery {
		s.expiredUpTo = now
		s.redis.FastForward(passed)
	}
}

// client is the server's end of a connection.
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

// Write implements [net.Conn]. It closes the connection of a client that does not read, such as one that Ctrl-Z has suspended.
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
