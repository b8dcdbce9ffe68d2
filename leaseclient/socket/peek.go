// Package socket has operations on network connections that package net lacks. It may change with any version: other
// programs must not import it.
package socket

import (
	"crypto/tls"
	"errors"
	"net"
	"syscall"
)

// State is the state of a connection's input.
type State int

const (
	// Quiet means that the connection is open and has nothing to read. A connection without a socket is always quiet.
	Quiet State = iota
	// Readable means that bytes wait in the socket.
	Readable
	// HungUp means that the other side has closed or reset the connection, and that everything was read.
	HungUp
	// Broken means that the connection was closed locally, or has another error.
	Broken
)

// Peek returns the state of the socket below a connection. It reads nothing, and does not wait for a blocked reader.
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
	_ = raw.Control(func(fd uintptr) { state = stateOf(fd) }) // it fails only for a closed socket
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
