package workers

import (
	"context"
	"errors"
	"net"
	"sync"
)

// Peer is the other end of a connection. It is safe for concurrent use.
type Peer struct {
	// UID returns the user at the other end. The result is cached.
	UID func() (int, error)
}

// errNoUser says that the kernel does not know who is at the other end.
var errNoUser = errors.New("the user at the other end is not known on this machine")

// PeerOf returns the other end of a connection. The kernel is asked at the first call
// of UID, which must come while the connection is open.
func PeerOf(c net.Conn) *Peer {
	remote, _ := c.RemoteAddr().(*net.TCPAddr)
	local, _ := c.LocalAddr().(*net.TCPAddr)
	return &Peer{UID: sync.OnceValues(func() (int, error) {
		if remote == nil || local == nil {
			return -1, errNoUser
		}
		return tcpUID(remote, local)
	})}
}

// HalfClosed reports whether the other end of a connection is on this machine, and has closed only its sending side.
func HalfClosed(c net.Conn) bool {
	remote, _ := c.RemoteAddr().(*net.TCPAddr)
	local, _ := c.LocalAddr().(*net.TCPAddr)
	return remote != nil && local != nil && tcpHalfClosed(remote, local)
}

// PeerWithUID returns a peer whose user is already known.
func PeerWithUID(uid int, err error) *Peer {
	return &Peer{UID: func() (int, error) { return uid, err }}
}

type peerKey struct{}

// WithPeer returns a context of requests over a peer's connection.
func WithPeer(ctx context.Context, p *Peer) context.Context {
	return context.WithValue(ctx, peerKey{}, p)
}

// PeerFrom returns the peer of a context, or a peer with an unknown user if the
// context has none.
func PeerFrom(ctx context.Context) *Peer {
	if p, ok := ctx.Value(peerKey{}).(*Peer); ok {
		return p
	}
	return PeerWithUID(-1, errNoUser)
}
