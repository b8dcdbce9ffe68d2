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

// readyPollInterval is the pause between two checks whether a queue worker can be served.
const readyPollInterval = 100 * time.Millisecond

// restartError ends a sidecar so that its supervisor restarts the worker with it. Its value is the cause. The exit code is
// that of a lost lease.
type restartError string

func (cause restartError) Error() string {
	return string(cause) + ", so the sidecar exits to be restarted with its worker"
}

func (restartError) Unwrap() error { return fixedtarget.ErrLost }

// hasQueueWorker reports whether the worker needs no lease to begin, since its leases come with its messages and writes.
func (s *Sidecar) hasQueueWorker() bool {
	p := s.opts.Policy()
	if s.fixed != nil || p == nil && !s.opts.Observe {
		return false
	}
	return p.FencesAcks() || !slices.ContainsFunc(s.leases.All(), func(v leases.View) bool { return !v.Pooled })
}

// beginQueueWorker replies to a supervisor when its worker may start. With a workers file, no supervisor speaks for all workers.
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

// registerSupervisor handles a supervisor's message that it runs a queue worker. A worker that is older than this process is restarted, unless
// a state file says which jobs it had.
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

// onReaderDisconnect is called when a reader of events has closed its sending side.
func (s *Sidecar) onReaderDisconnect(conn leases.Conn) {
	s.leases.ConnClosed(conn)
	s.queueWorker.Leave(conn)
}
