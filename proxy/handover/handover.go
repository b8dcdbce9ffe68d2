// Package handover manages the switch from an old worker, which might still write data that it read
// under a lost lease, to a new one. It detects when the worker has been restarted, and closes all
// of the old worker's connections before it serves the new worker. It never starts or stops a
// process itself.
package handover

import (
	"context"
	"errors"
	"net"
	"net/http"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/failpoint"
	"github.com/starintel/fencerider/fence/workers"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// Options configure a [Handover].
type Options struct {
	// Disconnect closes the workers' AMQP connections. It returns once no command from those
	// connections is still being processed.
	Disconnect func(ctx context.Context) error
	// OnNewWorker is called once the old worker has exited and all of its connections are closed.
	OnNewWorker func()
	Logger      *zap.Logger
}

// Handover wraps a sidecar's listeners so that it can cut off an old worker and admit its
// replacement. It is safe for concurrent use once all listeners have been added.
type Handover struct {
	*restartState
	opts      Options
	listeners []*pausableListener
	httpConns httpConns
}

// New returns a Handover in its initial state, in which the worker hasn't held a lease yet.
func New(o Options) *Handover {
	return &Handover{restartState: newRestartState(), opts: o, httpConns: httpConns{conns: map[net.Conn]bool{}}}
}

// Listen wraps a listener that workers connect to, so that it can be paused during a handover.
// allow is called for each connection, which is closed if allow returns false. The caller must call
// run, which accepts connections until the listener is closed.
func (h *Handover) Listen(ln net.Listener, allow func() bool) (_ net.Listener, run func()) {
	p := newPausableListener(ln, allow)
	h.listeners = append(h.listeners, p)
	return p, p.run
}

// ConnState tracks the workers' HTTP connections. Set it as the [http.Server.ConnState] hook of the
// server that workers connect to.
func (h *Handover) ConnState(c net.Conn, s http.ConnState) { h.httpConns.trackState(c, s) }

// AwaitSupervisor blocks until a supervisor or the kubelet is available to start a new worker. It
// returns false if ctx is done first.
func (h *Handover) AwaitSupervisor(ctx context.Context) bool {
	begun, probed, _, _ := h.signals()
	select {
	case <-begun:
	case <-probed:
	case <-ctx.Done():
		return false
	}
	return true
}

var errCancelled = errors.New("stopped waiting before a new worker started")

// awaitWorker blocks until the worker has been replaced. On success, all of the old worker's
// connections are closed, and new connections are held unread until resume is called. The caller
// must call resume even if awaitWorker returns an error.
func (h *Handover) awaitWorker(ctx context.Context, cancelled <-chan struct{}) (resume func(), err error) {
	keepNone := func(net.Conn) bool { return false }
	keep := func(net.Conn) bool { return true }
	resume = func() {
		for _, d := range h.listeners {
			d.resume(keep)
		}
	}
	h.markLeaseHeld()
	begun, _, failing, restarted := h.signals()
	wait := func(also <-chan struct{}) (announced bool, err error) {
		select {
		case <-begun:
			return true, nil
		case <-also:
			return false, nil
		case <-cancelled:
			return false, errCancelled
		case <-ctx.Done():
			return false, ctx.Err()
		}
	}
	announced, err := wait(failing)
	if err != nil {
		return resume, err
	}
	// Either the old worker has exited, or it has failed a liveness probe and the kubelet is about
	// to kill it.
	if err := h.disconnectWorkers(ctx); err != nil {
		return resume, err
	}
	if !announced {
		if announced, err = wait(restarted); err != nil {
			return resume, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, disconnectTimeout)
	defer cancel()
	for _, d := range h.listeners {
		if err := d.drainAcceptQueue(ctx); err != nil {
			return resume, err
		}
	}
	// Decide which of the held connections to serve.
	//
	// If a supervisor announced the new worker, close them all. That worker is still waiting for
	// the lease and hasn't connected yet.
	//
	// If the kubelet restarted the container, the new container may already have connected. Close
	// only the old container's connections, whose sockets no longer have an owner.
	if keep = func(c net.Conn) bool { _, err := workers.PeerOf(c).UID(); return err == nil }; announced {
		keep = keepNone
	}
	return resume, nil
}

// AdmitNewWorker waits until the worker has been replaced, and calls admit before serving any of
// the new worker's connections. It returns false if cancelled is closed or ctx is done first.
func (h *Handover) AdmitNewWorker(ctx context.Context, cancelled <-chan struct{}, admit func()) bool {
	failpoint.Hit("proxy.sealed")
	for {
		resume, err := h.awaitWorker(ctx, cancelled)
		failpoint.Hit("proxy.new-worker")
		switch {
		case err == nil:
			h.opts.OnNewWorker()
			admit()
			failpoint.Hit("proxy.handed")
			resume()
			h.opts.Logger.Info("detected a new worker; accepting its connections")
			return true
		case errors.Is(err, errCancelled), ctx.Err() != nil:
			resume()
			return false
		}
		resume()
		h.opts.Logger.Error("cannot close the old worker's connections, so the worker must be restarted again", zap.Error(err))
		if !retry.Sleep(ctx, time.Second) {
			return false
		}
	}
}

// disconnectWorkers pauses the listeners and closes all existing worker connections. New
// connections are held unread until the listeners are resumed.
func (h *Handover) disconnectWorkers(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, disconnectTimeout)
	defer cancel()
	for _, d := range h.listeners {
		if err := d.pause(ctx); err != nil {
			return err
		}
	}
	if err := h.opts.Disconnect(ctx); err != nil {
		return err
	}
	return h.httpConns.closeAll(ctx)
}
