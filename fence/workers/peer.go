package workers

import (
	"context"
	"errors"
	"net"
	"sync"
)

// Peer represents the process at the other end of a connection. It is safe for concurrent use.
type Peer struct {
	// UID returns the Unix user ID of the peer process. The result is cached.
	UID func() (int, error)
}

// errNoUser means that the kernel has no record of the peer's user, for example because the peer is
// on another machine.
var errNoUser = errors.New("cannot determine the client's UID, because its socket was not found on this machine")

// PeerOf returns the Peer for c. The user ID is looked up on the first call of UID, which must
// happen while the connection is still open.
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

// HalfClosed reports whether c's peer is on this machine and has shut down only its sending side of
// the connection.
func HalfClosed(c net.Conn) bool {
	remote, _ := c.RemoteAddr().(*net.TCPAddr)
	local, _ := c.LocalAddr().(*net.TCPAddr)
	return remote != nil && local != nil && tcpHalfClosed(remote, local)
}

// PeerWithUID returns a Peer whose UID function returns the given uid and err.
func PeerWithUID(uid int, err error) *Peer {
	return &Peer{UID: func() (int, error) { return uid, err }}
}

type peerKey struct{}

// WithPeer returns a copy of ctx that carries p, for requests that arrive on p's connection.
func WithPeer(ctx context.Context, p *Peer) context.Context {
	return context.WithValue(ctx, peerKey{}, p)
}

// PeerFrom returns the Peer that [WithPeer] stored in ctx. If ctx has no Peer, it returns a Peer
// with an unknown user.
func PeerFrom(ctx context.Context) *Peer {
	if p, ok := ctx.Value(peerKey{}).(*Peer); ok {
		return p
	}
	return PeerWithUID(-1, errNoUser)
}
