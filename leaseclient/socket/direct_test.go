package socket

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

// pair returns the two ends of a TCP connection.
func pair(t *testing.T) (near, far *net.TCPConn) {
	t.Helper()
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer func() { _ = ln.Close() }()
	near, err = net.DialTCP("tcp", nil, ln.Addr().(*net.TCPAddr))
	require.NoError(t, err)
	far, err = ln.AcceptTCP()
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = near.Close(), far.Close() })
	return near, far
}

func reset(t *testing.T, c *net.TCPConn) {
	t.Helper()
	require.NoError(t, errors.Join(c.SetLinger(0), c.Close()))
}

// awaitInput blocks until a connection has bytes or has ended, and reads nothing.
func awaitInput(t *testing.T, c *net.TCPConn) State {
	t.Helper()
	raw, err := c.SyscallConn()
	require.NoError(t, err)
	var state State
	require.NoError(t, raw.Read(func(uintptr) bool { state = Peek(c); return state != Quiet }))
	return state
}

func readOne(c net.Conn) error {
	_, err := c.Read(make([]byte, 1))
	return err
}

// fill writes until a write fails.
func fill(c net.Conn) (err error) {
	for err == nil {
		_, err = c.Write(make([]byte, maxDirect))
	}
	return err
}

// The HTTP server and the clients decide by the kind, the operation and the cause of an error.
func TestDirectConnectionFailsLikeAPlainOne(t *testing.T) {
	soon := func() time.Time { return time.Now().Add(20 * time.Millisecond) }
	for name, tc := range map[string]struct {
		prepare func(near, far *net.TCPConn)
		use     func(net.Conn) error
		want    error
	}{
		"read at the end":       {func(_, far *net.TCPConn) { _ = far.Close() }, readOne, io.EOF},
		"read after a reset":    {func(_, far *net.TCPConn) { reset(t, far) }, readOne, syscall.ECONNRESET},
		"read after a close":    {func(near, _ *net.TCPConn) { _ = near.Close() }, readOne, net.ErrClosed},
		"close during a read":   {func(near, _ *net.TCPConn) { time.AfterFunc(20*time.Millisecond, func() { _ = near.Close() }) }, readOne, net.ErrClosed},
		"deadline of a read":    {func(near, _ *net.TCPConn) { _ = near.SetDeadline(soon()) }, readOne, os.ErrDeadlineExceeded},
		"deadline of a write":   {func(near, _ *net.TCPConn) { _ = near.SetDeadline(soon()) }, fill, os.ErrDeadlineExceeded},
		"write after a reset":   {func(_, far *net.TCPConn) { reset(t, far) }, fill, syscall.ECONNRESET},
		"write after a close":   {func(near, _ *net.TCPConn) { _ = near.Close() }, fill, net.ErrClosed},
		"write after its close": {func(near, _ *net.TCPConn) { _ = near.CloseWrite() }, fill, syscall.EPIPE},
	} {
		t.Run(name, func(t *testing.T) {
			failure := func(wrap func(net.Conn) net.Conn) error {
				near, far := pair(t)
				c := wrap(near)
				tc.prepare(near, far)
				err := tc.use(c)
				assert.ErrorIs(t, err, tc.want)
				if op, ok := errors.AsType[*net.OpError](err); ok {
					assert.Equal(t, []net.Addr{near.LocalAddr(), near.RemoteAddr()}, []net.Addr{op.Source, op.Addr})
					op.Source, op.Addr = nil, nil
				}
				return err
			}
			assert.Equal(t, failure(func(c net.Conn) net.Conn { return c }), failure(Direct))
		})
	}
}

// A message must not leave after its arrival bound, even if the socket has room for it.
func TestDirectConnectionWritesNothingAfterItsDeadline(t *testing.T) {
	near, far := pair(t)
	c := Direct(near)
	require.NoError(t, c.SetWriteDeadline(time.Now().Add(-time.Second)))
	n, err := c.Write([]byte("late"))
	assert.Zero(t, n)
	assert.ErrorIs(t, err, os.ErrDeadlineExceeded)
	require.NoError(t, c.Close())
	got, err := io.ReadAll(far)
	require.NoError(t, err)
	assert.Empty(t, got)
}

func TestDirectConnectionKeepsEveryByteOfWritesThatMustWait(t *testing.T) {
	near, far := pair(t)
	require.NoError(t, near.SetWriteBuffer(16<<10))
	source := rand.NewChaCha8([32]byte{})
	sent := make([]byte, 2<<20)
	_, _ = source.Read(sent)
	var writer errgroup.Group
	writer.Go(func() error {
		c, random := Direct(near), rand.New(source)
		for rest := sent; len(rest) > 0; {
			size := min(len(rest), random.IntN(2*maxDirect))
			pieces := net.Buffers{rest[:size]}
			if size%3 == 0 {
				pieces = net.Buffers{rest[:size/2], rest[size/2 : size]}
			}
			n, err := WriteAll(c, pieces)
			if err != nil {
				return err
			}
			assert.EqualValues(t, size, n)
			rest = rest[size:]
		}
		return c.Close()
	})
	got, err := io.ReadAll(Direct(far))
	require.NoError(t, err)
	require.NoError(t, writer.Wait())
	assert.True(t, bytes.Equal(sent, got), "%d bytes were sent, and %d others have arrived", len(sent), len(got))
}

func TestTCPFindsTheConnectionBelowADirectOne(t *testing.T) {
	near, _ := pair(t)
	for _, c := range []net.Conn{near, Direct(near)} {
		tcp, ok := TCP(c)
		assert.True(t, ok)
		assert.Same(t, near, tcp)
	}
	pipe, _ := net.Pipe()
	_, ok := TCP(Direct(pipe))
	assert.False(t, ok)
}

func TestPeekReportsTheStateAndReadsNothing(t *testing.T) {
	near, far := pair(t)
	assert.Equal(t, Quiet, Peek(Direct(near)))
	_, err := far.Write([]byte("x"))
	require.NoError(t, errors.Join(err, far.Close()))
	assert.Equal(t, Readable, awaitInput(t, near))
	require.NoError(t, readOne(near))
	assert.Equal(t, HungUp, awaitInput(t, near))
	require.NoError(t, near.Close())
	assert.Equal(t, Broken, Peek(near))

	near, far = pair(t)
	reset(t, far)
	assert.Equal(t, HungUp, awaitInput(t, near))
}
