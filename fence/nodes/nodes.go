// Package nodes dials one of the nodes of an upstream cluster.
//
// All connections go to the same node for as long as it is reachable. Writes that are
// spread over CouchDB nodes can create conflicts that no writer sees, and messages of
// consecutive connections could reach a queue by different routes. The package sends only
// a greeting, so trying the next node never repeats a request.
package nodes

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"
)

// Dial limits of every connection to an upstream.
const (
	// DialTimeout bounds the attempt at one node.
	DialTimeout = 5 * time.Second
	// firstTimeout bounds the first attempt if there are other nodes, because a lock may
	// be waiting for the connection. A node that is only slow gets the full DialTimeout
	// after the others have failed.
	firstTimeout = 1500 * time.Millisecond
	keepAlive    = 15 * time.Second
)

// Nodes are the nodes of one cluster. It is safe for concurrent use.
type Nodes struct {
	// Connect connects to one node, whichever node is in use.
	Connect func(ctx context.Context, network, node string) (net.Conn, error)
	names   []string
	current atomic.Int64
}

// New returns the nodes with these names, "host:port", the preferred one first.
// Without names, every address is dialled as it is asked for.
func New(names ...string) *Nodes {
	d := &net.Dialer{Timeout: DialTimeout, KeepAlive: keepAlive}
	return &Nodes{names: names, Connect: d.DialContext}
}

// DialContext connects to the node that was reached last, or else to the next reachable
// one. addr is used only if no nodes are named. The error joins the errors of all nodes.
func (n *Nodes) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	return n.Dial(ctx, network, addr, func(_ context.Context, c net.Conn) (net.Conn, error) { return c, nil })
}

// Dial is [Nodes.DialContext] with a greeting that the node must reply to, because a load
// balancer may accept connections for a dead node. greet returns the connection to use.
// If greet fails, Dial closes the connection. greet may send only data that is safe to
// send twice.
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

// Seek moves to the first node that responds, beginning with the node in use. It reports
// whether the node has changed.
func (n *Nodes) Seek(responds func(node string) bool) bool {
	at := n.current.Load()
	for next := at; next < at+int64(len(n.names)); next++ {
		if responds(n.names[int(next)%len(n.names)]) {
			return next != at && n.current.CompareAndSwap(at, next)
		}
	}
	return false
}
