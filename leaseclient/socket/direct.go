package socket

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
)

// maxDirect is the size of the largest buffer for a direct system call. The kernel takes longer to copy a larger one, and
// the scheduler should then give the CPU's other goroutines to another thread.
const maxDirect = 64 << 10

// Direct returns a connection whose reads and writes bypass the scheduler's handling of system calls. Its results, errors
// and deadlines are those of c. A connection that is not TCP is returned as it is.
//
// Package net treats each read and write as a call that may block, although its sockets never do. In a process that was
// idle, that wakes the runtime's monitor thread, which then polls every 20 µs and hands the caller's goroutines over to
// other threads. A sidecar is idle between most steps of a job, so this took an eighth of its CPU time.
//
// The monitor also preempts goroutines. It still wakes for every timer and for every other system call.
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

// TCP returns the TCP connection that c is, or that was given to [Direct].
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

// transfer is the state of the current read or write. It is part of the connection, so that a call allocates nothing.
type transfer struct {
	mu sync.Mutex
	// try is read or write. It returns false if the caller must wait for the socket.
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

// run repeats a transfer until it has ended. await waits for the socket between two tries.
func (c *directConn) run(op string, t *transfer, p []byte, await func(try func(uintptr) bool) error) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.buffer, t.done, t.err = p, 0, nil
	err := await(t.try)
	t.buffer = nil
	switch {
	case err != nil:
		err = errors.Unwrap(err) // a deadline, or a local close
	case t.err != nil:
		err = os.NewSyscallError(op, t.err)
	default:
		return t.done, nil
	}
	return t.done, &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}

// WriteAll writes buffers to a connection, in one system call if the connection allows that.
func WriteAll(c net.Conn, buffers net.Buffers) (int64, error) {
	if len(buffers) != 1 {
		return buffers.WriteTo(c)
	}
	n, err := c.Write(buffers[0])
	return int64(n), err
}
