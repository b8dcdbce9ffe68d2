// Package handover replaces a worker that may still write data which it read under a lost lease. It detects a new worker, and
// closes every connection of the old one before it lets the new one in. It never starts or stops a process itself.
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
	// Disconnect closes the AMQP connections, and returns when none of their commands is still being processed.
	Disconnect func(ctx context.Context) error
	// OnNewWorker is called when nothing of the old worker is left.
	OnNewWorker func()
	Logger      *zap.Logger
}

// Handover stands between a sidecar's listeners and its worker. Once the listeners are added, it is safe for concurrent use.
type Handover struct {
	*restartState
	opts      Options
	listeners []*pausableListener
	httpConns httpConns
}

// New returns a handover for a worker that has had no lease.
func New(o Options) *Handover {
	return &Handover{restartState: newRestartState(), opts: o, httpConns: httpConns{conns: map[net.Conn]bool{}}}
}

// Listen adds a listener of workers. enter says whether a connection may be served. The caller must call run, which returns when
// the listener is closed.
func (h *Handover) Listen(ln net.Listener, allow func() bool) (_ net.Listener, run func()) {
	p := newPausableListener(ln, allow)
	h.listeners = append(h.listeners, p)
	return p, p.run
}

// ConnState is the [http.Server.ConnState] of the workers' HTTP server.
func (h *Handover) ConnState(c net.Conn, s http.ConnState) { h.httpConns.trackState(c, s) }

// AwaitSupervisor waits until somebody can start a new worker. It returns false when ctx ends first.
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

var errCancelled = errors.New("the wait ended before there was a new worker")

// awaitWorker waits until there is a new worker. When it returns, no connection of an earlier worker is left, and new
// connections wait outside until the caller calls resume. The caller must do that after an error, too.
func (h *Handover) awaitWorker(ctx context.Context, cancelled <-chan struct{}) (resume func(), err error) {
	nobody := func(net.Conn) bool { return false }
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
	// The old worker has ended, or is about to be ended.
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
	// A new worker that waits for the lease has not connected yet, so no connection outside is its own. A new container may have
	// connected. Connections of the old container have no owner any more.
	if keep = func(c net.Conn) bool { _, err := workers.PeerOf(c).UID(); return err == nil }; announced {
		keep = nobody
	}
	return resume, nil
}

// AdmitNewWorker calls admit as soon as there is a new worker, before any of its connections is served. It returns false when cancelled is closed
// or ctx ends first.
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
			h.opts.Logger.Info("there is a new worker")
			return true
		case errors.Is(err, errCancelled), ctx.Err() != nil:
			resume()
			return false
		}
		resume()
		h.opts.Logger.Error("connections of the old worker could not be closed, so the worker must be restarted once more", zap.Error(err))
		if !retry.Sleep(ctx, time.Second) {
			return false
		}
	}
}

// disconnectWorkers ends every connection of workers. New connections wait outside.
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
