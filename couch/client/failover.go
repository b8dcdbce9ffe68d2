package client

import (
	"context"
	"net"
	"net/http"
	"net/url"
	"time"
)

const (
	// probeAfter is how long a request waits for its response before its node is probed.
	probeAfter = time.Second
	// probeTimeout is how long a node has to respond to a probe.
	probeTimeout = 3 * time.Second
)

// failOverIfUnresponsive moves to another node if the current one does not respond and the other one does. The kernel of a
// frozen node still accepts connections, and those to a lost machine stay open, so no dial fails. The connections to
// the silent node are closed, which ends the requests that wait there.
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

// probeNode reports whether a node sends any response to a request without credentials, on a new connection.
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
