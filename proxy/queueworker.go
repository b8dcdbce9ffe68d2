package proxy

import (
	"context"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/fixedtarget"
)

// readyPollInterval is how often the sidecar rechecks its readiness while a supervisor is waiting
// to start a queue worker.
const readyPollInterval = 100 * time.Millisecond

// restartError makes the sidecar exit, so that its supervisor restarts both the sidecar and the
// worker. The string is the reason for the restart. The process exits with the same code as for a
// lost lease.
type restartError string

func (cause restartError) Error() string {
	return string(cause) + "; the sidecar is exiting so that its supervisor restarts both the sidecar and the worker"
}

func (restartError) Unwrap() error { return fixedtarget.ErrLost }

// hasQueueWorker reports whether the worker can start without a lease, because the sidecar acquires
// leases for it per job or per write.
func (s *Sidecar) hasQueueWorker() bool {
	p := s.opts.Policy()
	if s.fixed != nil || p == nil && !s.opts.Observe {
		return false
	}
	return p.FencesAcks() || !slices.ContainsFunc(s.leases.All(), func(v leases.View) bool { return !v.Pooled })
}

// beginQueueWorker handles a supervisor's request to start a queue worker. It waits until the
// sidecar is ready, and returns the event that allows the start. The request normally means that
// the new worker replaces the old one. That doesn't apply if a workers file lets several workers
// share the sidecar, because no single supervisor controls them all.
func (s *Sidecar) beginQueueWorker(ctx context.Context, conn leases.Conn) *control.Event {
	s.queueWorker.Leave(conn)
	if s.opts.Workers == nil && !s.queueWorker.Begin(ctx) {
		return nil
	}
	for !s.isShuttingDown() {
		if _, ready := s.checkReadiness(ctx); ready {
			s.knowsJobs.Store(true)
			s.noConsumer.reset()
			e := newEvent(control.EventStart)
			return &e
		}
		if !retry.Sleep(ctx, readyPollInterval) {
			return nil
		}
	}
	return nil
}

// registerSupervisor handles a supervisor's announcement that it runs a queue worker and can
// restart it. If the worker started before this sidecar process, the sidecar may not know which
// jobs the worker is running. The reply then asks for a restart, unless a state file recorded those
// jobs.
func (s *Sidecar) registerSupervisor(conn leases.Conn) *control.Event {
	if s.fixed != nil || s.opts.Observe {
		return nil
	}
	if s.opts.Workers == nil {
		s.queueWorker.Join(conn)
	}
	if s.knowsJobs.Load() && !s.handover.NeedsRestart() {
		return nil
	}
	e := newEvent(control.EventRestart)
	return &e
}

// onReaderDisconnect is called when a client of the event socket has closed its sending side.
func (s *Sidecar) onReaderDisconnect(conn leases.Conn) {
	s.leases.ConnClosed(conn)
	s.queueWorker.Leave(conn)
}
