// Package socket provides operations on network connections that package net lacks. It is internal
// to Fencerider and may change in any version. Other programs must not import it.
package socket

import (
	"crypto/tls"
	"errors"
	"net"
	"syscall"
)

// State describes the read side of a connection, as reported by [Peek].
type State int

const (
	// Quiet means that the connection is open and has no data to read. A connection that isn't
	// backed by a socket is always reported as Quiet.
	Quiet State = iota
	// Readable means that the socket has unread data.
	Readable
	// HungUp means that the peer has closed or reset the connection, and that no unread data
	// remains.
	HungUp
	// Broken means that the connection was closed locally, or failed with an error other than a
	// reset.
	Broken
)

// Peek returns the state of c's underlying socket. It doesn't consume any data, and it doesn't
// block, even if another goroutine is blocked reading from c.
func Peek(c net.Conn) State {
	if t, ok := c.(*tls.Conn); ok {
		c = t.NetConn()
	}
	s, ok := c.(syscall.Conn)
	if !ok || !hasNonblockingCalls {
		return Quiet
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return Quiet
	}
	state := Broken
	_ = raw.Control(func(fd uintptr) { state = stateOf(fd) }) // Control fails only if the socket is closed.
	return state
}

func stateOf(fd uintptr) State {
	var one [1]byte
	switch n, err := peek(fd, one[:]); {
	case errors.Is(err, syscall.EAGAIN), errors.Is(err, syscall.EINTR):
		return Quiet
	case err == nil && n > 0:
		return Readable
	case err == nil, errors.Is(err, syscall.ECONNRESET):
		return HungUp
	}
	return Broken
}
