package client

import (
	"context"
	"net"
	"net/http"
	"net/url"
	"time"
)

const (
	// probeAfter is how long a request may wait for a response before the transport checks whether
	// its CouchDB node is still alive.
	probeAfter = time.Second
	// probeTimeout is how long a CouchDB node has to answer a liveness probe.
	probeTimeout = 3 * time.Second
)

// failOverIfUnresponsive switches to another CouchDB node if the current node fails a probe and the
// other node passes. Dial errors can't detect this case: a frozen node's kernel still accepts
// connections, and existing connections to a lost machine remain open. After a switch, all
// connections to the old node are closed, which fails the requests that are waiting on them.
func (t *Transport) failOverIfUnresponsive(server url.URL) {
	if !t.probing.CompareAndSwap(false, true) {
		return
	}
	defer t.probing.Store(false)
	if t.nodes.Seek(func(node string) bool { return t.probeNode(server, node) }) {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.cancelNode()
		t.nodeCtx, t.cancelNode = context.WithCancel(context.Background())
	}
}

// probeNode reports whether a CouchDB node responds, with any status, to an unauthenticated HEAD
// request on a new connection.
func (t *Transport) probeNode(server url.URL, node string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodHead, server.String(), nil)
	if err != nil {
		return false
	}
	once := t.newPool()
	once.DisableKeepAlives = true
	once.DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return t.nodes.Connect(ctx, network, node)
	}
	res, err := once.RoundTrip(r)
	if err == nil {
		_ = res.Body.Close()
	}
	return err == nil
}
