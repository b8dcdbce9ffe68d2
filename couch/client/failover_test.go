package client

import (
	"context"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

// oneConn is a listener with a single connection.
type oneConn struct {
	net.Listener
	c net.Conn
}

func (l *oneConn) Close() error { return nil }

func (l *oneConn) Accept() (c net.Conn, err error) {
	if c, l.c = l.c, nil; c == nil {
		return nil, net.ErrClosed
	}
	return c, nil
}

func TestTransportFailsOverOnlyFromAnUnresponsiveNode(t *testing.T) {
	for name, tc := range map[string]struct {
		slow func(node, path string) bool
		want string
	}{
		"a frozen node":      {func(node, _ string) bool { return node == "a" }, "b"},
		"two frozen nodes":   {func(node, _ string) bool { return node != "c" }, "c"},
		"a slow request":     {func(_, path string) bool { return path == "/view" }, "a"},
		"every node is slow": {func(string, string) bool { return true }, "a"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tr := NewTransport(Options{Hosts: []string{"a", "b", "c"}})
				defer tr.CloseIdleConnections()
				tr.nodes.Connect = func(_ context.Context, _, node string) (net.Conn, error) {
					near, far := net.Pipe()
					_ = http.Serve(&oneConn{c: far}, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
						if tc.slow(node, r.URL.Path) {
							select {
							case <-time.After(20 * time.Second):
							case <-r.Context().Done():
							}
						}
						_, _ = io.WriteString(w, node)
					}))
					return near, nil
				}
				get := func() string {
					res, err := (&http.Client{Transport: tr}).Get("http://couchdb/view")
					if err != nil {
						return ""
					}
					defer res.Body.Close()
					node, _ := io.ReadAll(res.Body)
					return string(node)
				}
				if first, second := get(), get(); (first == "a") != (tc.want == "a") || second != tc.want {
					t.Errorf("the answers came from %q and %q, want the second from %q", first, second, tc.want)
				}
			})
		})
	}
}
