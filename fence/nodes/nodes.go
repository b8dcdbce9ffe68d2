// Package nodes connects to one node of an upstream cluster, and fails over to the other nodes.
//
// All connections go to the same node for as long as it is reachable. Spreading writes across
// CouchDB nodes could create conflicts that no writer sees, and spreading connections across
// RabbitMQ nodes could let the messages of consecutive connections reach a queue by different
// routes. The package sends nothing but a handshake, so failing over never repeats a request.
package nodes

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"
)

// Timeouts and the keep-alive interval for all upstream connections.
const (
	// DialTimeout is the timeout for connecting to a single node.
	DialTimeout = 5 * time.Second
	// firstTimeout is the shorter timeout for the first dial when there are other nodes to fail
	// over to, because a lock may be blocked until the connection is up. A node that is merely slow
	// is dialed again with the full DialTimeout if all other nodes fail.
	firstTimeout = 1500 * time.Millisecond
	keepAlive    = 15 * time.Second
)

// Nodes lists the nodes of one cluster and tracks which node is in use. It is safe for concurrent
// use.
type Nodes struct {
	// Connect dials the given node, regardless of which node is currently in use.
	Connect func(ctx context.Context, network, node string) (net.Conn, error)
	names   []string
	current atomic.Int64
}

// New returns a Nodes for the given "host:port" addresses, with the preferred node first. If the
// list is empty, each dial connects to the address that its caller passes.
func New(names ...string) *Nodes {
	d := &net.Dialer{Timeout: DialTimeout, KeepAlive: keepAlive}
	return &Nodes{names: names, Connect: d.DialContext}
}

// DialContext connects to the node that is currently in use, and fails over to the next reachable
// node if that fails. addr is used only if no nodes are configured. If no node is reachable, the
// errors of all nodes are joined.
func (n *Nodes) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	return n.Dial(ctx, network, addr, func(_ context.Context, c net.Conn) (net.Conn, error) { return c, nil })
}

// Dial is like [Nodes.DialContext], but a node counts as reachable only if the handshake greet
// succeeds, because a load balancer may accept connections for a dead node. greet returns the
// connection to use. If greet fails, Dial closes the connection. Whatever greet sends must be
// idempotent, because it may be sent again.
func (n *Nodes) Dial(ctx context.Context, network, addr string, greet func(ctx context.Context, c net.Conn) (net.Conn, error)) (net.Conn, error) {
	one := func(ctx context.Context, addr string) (net.Conn, error) {
		c, err := n.Connect(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(ctx, DialTimeout)
		defer cancel()
		greeted, err := greet(ctx, c)
		if err != nil {
			_ = c.Close()
			return nil, err
		}
		return greeted, nil
	}
	if len(n.names) == 0 {
		return one(ctx, addr)
	}
	if at := n.current.Load(); len(n.names) > 1 {
		first, cancel := context.WithTimeout(ctx, firstTimeout)
		c, err := one(first, n.names[int(at)%len(n.names)])
		cancel()
		if err == nil || ctx.Err() != nil {
			return c, err
		}
		n.current.CompareAndSwap(at, at+1)
	}
	var all error
	for range n.names {
		at := n.current.Load()
		c, err := one(ctx, n.names[int(at)%len(n.names)])
		if err == nil {
			return c, nil
		}
		all = errors.Join(all, err)
		if ctx.Err() != nil {
			break
		}
		n.current.CompareAndSwap(at, at+1)
	}
	return nil, all
}

// Seek probes the nodes with responds, starting at the node in use, and switches to the first node
// that responds. It reports whether it switched to a different node.
func (n *Nodes) Seek(responds func(node string) bool) bool {
	at := n.current.Load()
	for next := at; next < at+int64(len(n.names)); next++ {
		if responds(n.names[int(next)%len(n.names)]) {
			return next != at && n.current.CompareAndSwap(at, next)
		}
	}
	return false
}
