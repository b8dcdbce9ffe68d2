package containers

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"path/filepath"
	"runtime"
	"sync"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/starintel/fencerider/e2e/harness"
)

// The addresses in a container's network. A published port arrives at ownAddress, so a listener on 127.0.0.1 does not get it.
const (
	serversAddress = "127.0.0.2"
	ownAddress     = "127.0.0.3"
)

// network is a network namespace. Its only ways out are the usual ports of the three servers, which lead to the servers of a world.
type network struct {
	// hosts is the file that names the servers.
	hosts string
	// calls are run by the thread that is in the namespace.
	calls chan func()
}

func newNetwork(w *harness.World, beforeCouchDB func(method, path string)) *network {
	t := w.T
	t.Helper()
	n := &network{hosts: filepath.Join(t.TempDir(), "hosts"), calls: make(chan func())}
	harness.MustWrite(t, n.hosts, "127.0.0.1 localhost\n"+serversAddress+" valkey rabbitmq couchdb\n")
	require.NoError(t, os.Chmod(n.hosts, 0o644)) //nolint:gosec // every user reads it
	go func() {
		runtime.LockOSThread() // the thread ends with this goroutine
		for call := range n.calls {
			call()
		}
	}()
	t.Cleanup(func() { close(n.calls) })
	require.NoError(t, n.inside(enterNewNetwork))

	listen := func(port string) (ln net.Listener) {
		require.NoError(t, n.inside(func() (err error) {
			ln, err = net.Listen("tcp", net.JoinHostPort(serversAddress, port))
			return err
		}))
		return ln
	}
	var relays sync.WaitGroup
	t.Cleanup(relays.Wait)
	for port, server := range map[string]string{"6379": w.Valkey.Host, "5672": w.AMQP.Host} {
		ln := listen(port)
		t.Cleanup(func() { _ = ln.Close() })
		relays.Go(func() {
			for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
				relays.Go(func() { relay(conn, server) })
			}
		})
	}
	couchDB := &httptest.Server{Listener: listen("5984"), Config: &http.Server{ //nolint:gosec // only the test's containers reach it
		Handler: &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
			beforeCouchDB(r.In.Method, r.In.URL.Path)
			r.SetURL(w.Couch)
		}},
	}}
	couchDB.Start()
	t.Cleanup(couchDB.Close)
	return n
}

// enterNewNetwork moves the calling thread into a new network namespace, and turns its loopback interface on.
func enterNewNetwork() error {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return err
	}
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(socket) }()
	loopback, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	loopback.SetUint16(unix.IFF_UP)
	return unix.IoctlIfreq(socket, unix.SIOCSIFFLAGS, loopback)
}

// relay connects a client to a server, until one of them closes its connection.
func relay(client net.Conn, address string) {
	defer client.Close()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	var sending sync.WaitGroup
	sending.Go(func() {
		_, _ = io.Copy(server, client)
		_ = server.Close()
	})
	_, _ = io.Copy(client, server)
	_ = client.Close()
	sending.Wait()
}

// inside calls f in the network. The sockets that f opens and the processes that it starts belong to that network.
func (n *network) inside(f func() error) error {
	result := make(chan error)
	n.calls <- func() { result <- f() }
	return <-result
}

// client returns an HTTP client in the network.
func (n *network) client() *http.Client {
	dial := func(_ context.Context, protocol, address string) (conn net.Conn, err error) {
		err = n.inside(func() (err error) {
			conn, err = net.Dial(protocol, address)
			return err
		})
		return conn, err
	}
	return &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}, Timeout: harness.FaultTimeout}
}
