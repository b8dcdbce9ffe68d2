package queuesim

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// packetGap separates two packets of a link with a latency. The time of a delivery orders its job, so no two may be equal.
const packetGap = 20 * time.Microsecond

// socket is one end of a link. A write never blocks.
type socket struct {
	peer    *socket
	latency time.Duration
	changed chan struct{}

	mu       sync.Mutex
	packets  []packet
	deadline time.Time
	closed   bool
}

// packet is one write. A packet without bytes is the end of the input.
type packet struct {
	arrives time.Time
	bytes   []byte
}

func link(latency time.Duration) (near, far *socket) {
	near = &socket{latency: latency, changed: make(chan struct{}, 1)}
	far = &socket{latency: latency, changed: make(chan struct{}, 1), peer: near}
	near.peer = far
	return near, far
}

// change applies a change, and wakes the reader.
func (s *socket) change(apply func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	apply()
	if len(s.changed) == 0 {
		s.changed <- struct{}{}
	}
}

// isPing reports whether a write is Valkey's PING or its reply, which must take no time. The client library closes a
// connection with a PING while it holds a mutex, and virtual time stands still while a goroutine waits for a mutex.
func isPing(b []byte) bool {
	return string(b) == "*1\r\n$4\r\nPING\r\n" || string(b) == "+PONG\r\n"
}

func (s *socket) send(b []byte) {
	p, to := packet{time.Now(), bytes.Clone(b)}, s.peer
	to.change(func() {
		if s.latency > 0 && !isPing(b) {
			p.arrives = p.arrives.Add(s.latency)
			if n := len(to.packets); n > 0 && !p.arrives.After(to.packets[n-1].arrives) {
				p.arrives = to.packets[n-1].arrives.Add(packetGap)
			}
		}
		to.packets = append(to.packets, p)
	})
}

func (s *socket) Write(b []byte) (int, error) {
	if len(b) > 0 {
		s.send(b)
	}
	return len(b), nil
}

func (s *socket) Read(b []byte) (int, error) {
	for {
		n, wait, err := s.poll(b)
		if wait == 0 {
			return n, err
		}
		select {
		case <-s.changed:
		case <-time.After(wait):
		}
	}
}

// poll returns the result of a read, or how long to wait for one.
func (s *socket) poll(b []byte) (n int, wait time.Duration, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	wait = time.Hour
	if !s.deadline.IsZero() {
		wait = s.deadline.Sub(now)
	}
	switch {
	case s.closed:
		return 0, 0, net.ErrClosed
	case wait <= 0:
		return 0, 0, os.ErrDeadlineExceeded
	case len(s.packets) == 0:
		return 0, wait, nil
	}
	p := &s.packets[0]
	switch {
	case now.Before(p.arrives):
		return 0, min(wait, p.arrives.Sub(now)), nil
	case p.bytes == nil:
		return 0, 0, io.EOF
	}
	n = copy(b, p.bytes)
	if p.bytes = p.bytes[n:]; len(p.bytes) == 0 {
		s.packets = s.packets[1:]
	}
	return n, 0, nil
}

func (s *socket) Close() error {
	s.send(nil)
	s.change(func() { s.closed = true })
	return nil
}

func (s *socket) SetReadDeadline(t time.Time) error {
	s.change(func() { s.deadline = t })
	return nil
}

func (s *socket) SetDeadline(t time.Time) error    { return s.SetReadDeadline(t) }
func (s *socket) SetWriteDeadline(time.Time) error { return nil }
func (s *socket) LocalAddr() net.Addr              { return &net.TCPAddr{IP: net.IPv6loopback} }
func (s *socket) RemoteAddr() net.Addr             { return s.LocalAddr() }
