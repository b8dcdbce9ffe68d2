package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

// Timeouts and size limits of the sidecar's HTTP servers.
const (
	readHeaderTimeout = 10 * time.Second
	idleTimeout       = 2 * time.Minute
	maxHeaderBytes    = 64 << 10
	// maxCouchHeaderBytes is higher than the CouchDB adapter's own header limit, so that an
	// oversized request reaches the adapter and gets an error that states the limit.
	maxCouchHeaderBytes = 1 << 20
	// couchIdleTimeout matches how long CouchDB itself waits for the first or next request on a
	// connection.
	couchIdleTimeout = 5 * time.Minute
)

// server is a listener together with the functions that run and stop it.
type server struct {
	name string
	ln   net.Listener
	// serve blocks while the server runs. It returns nil if the server was shut down by stop.
	serve func() error
	// stop stops accepting new requests and waits for those in progress.
	stop func(ctx context.Context) error
	// finish, if set, waits for the requests that stop left running because they don't need a
	// lease, such as reads.
	finish func(ctx context.Context) error
}

// listen opens all configured listeners. If any of them fails, it closes those already opened.
func (s *Sidecar) listen() (servers []server, err error) {
	if s.opts.Couch == nil && s.opts.Rabbit == nil {
		return nil, &leaseclient.InvalidError{Field: "couchdb_url, amqp_url",
			Reason: "neither is set, so there is no server to proxy; set at least one"}
	}
	defer func() {
		if err != nil {
			for _, v := range servers {
				_ = v.ln.Close()
			}
		}
	}()
	plain := func(ln net.Listener) net.Listener { return ln }
	pausable := func(wrap func(net.Listener) net.Listener) func(net.Listener) net.Listener {
		return func(ln net.Listener) net.Listener { return wrap(s.pausable(ln)) }
	}
	// Apply wrap before adding TLS, because the HTTP server needs the outermost connection to be a
	// *tls.Conn.
	tcp := func(name, addr string, cert *tls.Config, wrap func(net.Listener) net.Listener, serve func(net.Listener) server) error {
		ln, err := net.Listen("tcp", addr)
		if err != nil {
			setting := "FENCERIDER_" + strings.ToUpper(name) + "_LISTEN"
			if errors.Is(err, syscall.EADDRINUSE) {
				return fmt.Errorf("%s: %s is in use by another process; give each sidecar on this machine a different address: %w",
					setting, addr, err)
			}
			return fmt.Errorf("%s: %w", setting, err)
		}
		s.mu.Lock()
		s.addrs[name] = ln.Addr().String()
		s.mu.Unlock()
		for _, ln := range s.withIPv6(name, ln) {
			if ln = wrap(ln); cert != nil {
				ln = tls.NewListener(ln, cert)
			}
			servers = append(servers, serve(ln))
		}
		return nil
	}
	unix := func(name string) (net.Listener, error) {
		path := filepath.Join(s.opts.SocketDir, name+".sock")
		ln, err := listenUnix(path, s.opts.SocketMode)
		if err != nil {
			return nil, fmt.Errorf("listen on the %s socket: %w", name, err)
		}
		s.mu.Lock()
		s.addrs[name] = path
		s.mu.Unlock()
		g := uidListener{Listener: ln, log: s.log, workers: []int{s.opts.WorkerUID}}
		if s.opts.Workers != nil {
			g.workers = s.opts.Workers.UIDs()
		}
		return g, nil
	}
	ln, err := unix("control")
	if err != nil {
		return servers, err
	}
	servers = append(servers, s.httpServer("control", controlListener{ln, s.leases.ConnClosed}, s.controlHandler()))
	if ln, err = unix("events"); err != nil {
		return servers, err
	}
	servers = append(servers, s.eventServer(ln))
	if s.opts.AdminListen != "" {
		serve := func(ln net.Listener) server { return s.httpServer("admin", ln, s.adminHandler()) }
		if err = tcp("admin", s.opts.AdminListen, nil, plain, serve); err != nil {
			return servers, err
		}
	}
	if s.opts.APIListen != "" {
		serve := func(ln net.Listener) server { return s.httpServer("api", ln, s.api.Remote()) }
		if err = tcp("api", s.opts.APIListen, s.opts.APITLS, plain, serve); err != nil {
			return servers, err
		}
	}
	if s.opts.Couch != nil {
		serve := func(ln net.Listener) server { return s.httpServer("couch", ln, s.opts.Couch, s.handover.ConnState) }
		if err = tcp("couch", s.opts.CouchListen, s.opts.CouchTLS, pausable(s.opts.Metrics.meter), serve); err != nil {
			return servers, err
		}
		s.opts.Metrics.watchConnections("couch", func() int { return int(s.opts.Metrics.conns.Load()) })
	}
	if s.opts.Rabbit != nil {
		if err = tcp("amqp", s.opts.AMQPListen, s.opts.AMQPTLS, pausable(plain), s.rabbitServer); err != nil {
			return servers, err
		}
		s.opts.Metrics.watchConnections("amqp", s.opts.Rabbit.Connections)
	}
	return servers, nil
}

// withIPv6 returns ln plus a listener on the same port of ::1, if ln listens on 127.0.0.1 and the
// machine supports IPv6. Some clients resolve "localhost" only to ::1.
func (s *Sidecar) withIPv6(name string, ln net.Listener) []net.Listener {
	if host, port, _ := net.SplitHostPort(ln.Addr().String()); host == "127.0.0.1" {
		addr := net.JoinHostPort("::1", port)
		second, err := net.Listen("tcp", addr)
		if err == nil {
			return []net.Listener{ln, second}
		}
		if errors.Is(err, syscall.EADDRINUSE) {
			s.log.Warn("another process is listening on this port over IPv6, so clients that connect to localhost may miss the sidecar",
				zap.String("listener", name), zap.String("address", addr))
		}
	}
	return []net.Listener{ln}
}

// pausable wraps a listener that workers connect to, so that it can be paused while the worker is
// being replaced. This keeps the old worker from using a lease that is meant for the new worker.
func (s *Sidecar) pausable(ln net.Listener) net.Listener {
	if s.opts.Observe {
		return ln
	}
	enter := func() bool { return true }
	if s.fixed != nil {
		s.fixed.AddListener(ln)
		enter = s.fixed.Connected
	}
	ln, run := s.handover.Listen(ln, enter)
	s.group.Go(run)
	return ln
}

// httpServer returns a server that serves h on ln. The functions in states are called whenever a
// connection changes state.
func (s *Sidecar) httpServer(name string, ln net.Listener, h http.Handler, states ...func(net.Conn, http.ConnState)) server {
	srv := &http.Server{
		Handler: h, ReadHeaderTimeout: readHeaderTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaderBytes, ConnContext: withConn,
		ErrorLog: zap.NewStdLog(s.log.With(zap.String("listener", name))),
		ConnState: func(c net.Conn, to http.ConnState) {
			trackIdle(c, to)
			for _, f := range states {
				f(c, to)
			}
		},
	}
	if name == "couch" {
		srv.Handler, srv.MaxHeaderBytes = serveHalfClosed(h), maxCouchHeaderBytes
		srv.ReadHeaderTimeout, srv.IdleTimeout = couchIdleTimeout, couchIdleTimeout
	}
	// Limit only the size of the headers. By default, net/http also refuses more than 500 values.
	srv.MaxHeaderValueCount = srv.MaxHeaderBytes
	v := server{
		name: name, ln: ln,
		serve: func() error {
			if err := srv.Serve(s.withAcceptRetry(name, ln)); !errors.Is(err, http.ErrServerClosed) {
				return err
			}
			return nil
		},
		stop: func(ctx context.Context) error {
			if err := srv.Shutdown(ctx); err != nil {
				return errors.Join(err, srv.Close())
			}
			return nil
		},
	}
	if name == "couch" {
		v.finish = v.stop
		v.stop = func(ctx context.Context) error { return s.stopWrites(ctx, srv) }
	}
	return v
}

// stopWrites stops the CouchDB proxy from accepting new requests, and waits for the writes in
// progress. Reads are left running.
func (s *Sidecar) stopWrites(ctx context.Context, srv *http.Server) error {
	noWait, cancel := context.WithCancel(ctx)
	cancel()
	_ = srv.Shutdown(noWait) // An error only means that requests are still in progress.
	if err := s.opts.Couch.Shutdown(ctx); err != nil {
		return errors.Join(err, srv.Close())
	}
	return nil
}

// rabbitServer returns the server that proxies AMQP connections on ln.
func (s *Sidecar) rabbitServer(ln net.Listener) server {
	ln = usageListener{Listener: ln, used: &s.amqpUsed}
	ctx, cancel := context.WithCancel(context.Background())
	return server{
		name: "amqp", ln: ln,
		serve: func() error { return s.opts.Rabbit.Serve(ctx, s.withAcceptRetry("amqp", ln)) },
		stop: func(end context.Context) error {
			cancel()
			return s.opts.Rabbit.Shutdown(end)
		},
	}
}

// eventServer returns the server for the event socket. Stopping the server closes the hub.
func (s *Sidecar) eventServer(ln net.Listener) server {
	var readers sync.WaitGroup
	ln = s.withAcceptRetry("events", ln)
	return server{
		name: "events", ln: ln,
		serve: func() error {
			defer readers.Wait()
			for {
				c, err := ln.Accept()
				if err != nil {
					if errors.Is(err, net.ErrClosed) {
						return nil
					}
					return err
				}
				readers.Go(func() {
					uid, err := peerUID(c)
					allowed := s.leaseFilterForUID(uid, err)
					s.recordWorkerActivity(nil, allowed)
					s.hub.serve(c, uid, allowed)
				})
			}
		},
		stop: func(context.Context) error {
			s.hub.close()
			return ln.Close()
		},
	}
}
