package socket

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
)

// maxDirect is the largest buffer that is read or written with a raw system call. The kernel takes
// long enough to copy a larger buffer that the Go scheduler should be able to move other goroutines
// to another thread in the meantime.
const maxDirect = 64 << 10

// Direct wraps c so that reads and writes use raw system calls, which bypass the Go scheduler.
// Results, errors and deadlines behave the same as with c. If c isn't a TCP connection, Direct
// returns it unchanged.
//
// Package net tells the scheduler that each read and write may block, even though its sockets are
// non-blocking. In an idle process, this wakes the runtime's monitor thread (sysmon), which then
// polls every 20 µs and moves goroutines to other threads. A sidecar is idle between most steps of
// a job, so this overhead would take an eighth of its CPU time.
//
// Goroutine preemption, which also relies on the monitor thread, still works, because timers and
// all other system calls still wake that thread.
func Direct(c net.Conn) net.Conn {
	tcp, ok := c.(*net.TCPConn)
	if !ok || !hasNonblockingCalls {
		return c
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return c
	}
	d := &directConn{TCPConn: tcp, raw: raw}
	d.reading.try, d.writing.try = d.reading.read, d.writing.write
	return d
}

// TCP returns the underlying *net.TCPConn of c, which may have been wrapped by [Direct]. It returns
// false if c isn't a TCP connection.
func TCP(c net.Conn) (*net.TCPConn, bool) {
	if d, ok := c.(*directConn); ok {
		return d.TCPConn, true
	}
	tcp, ok := c.(*net.TCPConn)
	return tcp, ok
}

type directConn struct {
	*net.TCPConn
	raw              syscall.RawConn
	reading, writing transfer
}

// transfer holds the state of the current read or write. It is stored in the connection so that
// reads and writes don't allocate.
type transfer struct {
	mu sync.Mutex
	// try is the transfer's read or write method. It returns false if the caller must wait for the
	// socket to become ready and then call it again.
	try    func(fd uintptr) bool
	buffer []byte
	done   int
	err    error
}

func (t *transfer) read(fd uintptr) bool {
	n, err := read(fd, t.buffer)
	for errors.Is(err, syscall.EINTR) {
		n, err = read(fd, t.buffer)
	}
	t.done, t.err = max(0, n), err
	return !errors.Is(err, syscall.EAGAIN)
}

func (t *transfer) write(fd uintptr) bool {
	for t.done < len(t.buffer) {
		switch n, err := write(fd, t.buffer[t.done:]); {
		case err == nil:
			t.done += n
		case errors.Is(err, syscall.EAGAIN):
			return false
		case !errors.Is(err, syscall.EINTR):
			t.err = err
			return true
		}
	}
	return true
}

// Read implements [net.Conn].
func (c *directConn) Read(p []byte) (int, error) {
	if len(p) == 0 || len(p) > maxDirect {
		return c.TCPConn.Read(p)
	}
	n, err := c.run("read", &c.reading, p, c.raw.Read)
	if n == 0 && err == nil {
		return 0, io.EOF
	}
	return n, err
}

// Write implements [net.Conn].
func (c *directConn) Write(p []byte) (int, error) {
	if len(p) > maxDirect {
		return c.TCPConn.Write(p)
	}
	return c.run("write", &c.writing, p, c.raw.Write)
}

// run performs the read or write t on the buffer p. await calls t.try repeatedly until the transfer
// is complete, waiting for the socket to become ready between calls.
func (c *directConn) run(op string, t *transfer, p []byte, await func(try func(uintptr) bool) error) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.buffer, t.done, t.err = p, 0, nil
	err := await(t.try)
	t.buffer = nil
	switch {
	case err != nil:
		err = errors.Unwrap(err) // The deadline passed, or the connection was closed locally.
	case t.err != nil:
		err = os.NewSyscallError(op, t.err)
	default:
		return t.done, nil
	}
	return t.done, &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}

// WriteAll writes all of the buffers to c, in a single system call if the connection supports that.
func WriteAll(c net.Conn, buffers net.Buffers) (int64, error) {
	if len(buffers) != 1 {
		return buffers.WriteTo(c)
	}
	n, err := c.Write(buffers[0])
	return int64(n), err
}
