package proxy

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/proxy/control"
)

// shutdown stops the sidecar in a sequence of named phases, each with its own timeout. If a phase
// times out, that is logged and the next phase begins. A timeout loses no data, because accepted
// writes are in the commit log and other sidecars will finish them.
func (s *Sidecar) shutdown(servers []server, stopGate func()) {
	all, cancel := context.WithTimeout(context.Background(), s.opts.ShutdownTimeout+s.opts.Child.GracePeriod)
	defer cancel()
	workerStillRunning := false
	by := func(names ...string) []server {
		var out []server
		for _, v := range servers {
			for _, n := range names {
				if v.name == n {
					out = append(out, v)
				}
			}
		}
		return out
	}
	for _, p := range []struct {
		name  string
		limit time.Duration
		run   func(ctx context.Context) error
	}{
		{"unready", s.opts.ShutdownTimeout, func(context.Context) error {
			s.mu.Lock()
			s.shuttingDown = true
			s.mu.Unlock()
			s.jobs.RecordShutdown()
			return nil
		}},
		{"tell workers", s.opts.ShutdownTimeout, func(context.Context) error {
			s.hub.publish(newEvent(control.EventShuttingDown))
			return nil
		}},
		{"wait for the worker", s.opts.Child.GracePeriod, func(ctx context.Context) error {
			defer s.graceOver.Store(true)
			select {
			case <-s.opts.Child.Exited:
				return nil
			case <-ctx.Done():
				workerStillRunning = true
				return ctx.Err()
			}
		}},
		{"forward what the worker has sent", min(s.opts.Child.GracePeriod, s.opts.DrainTimeout), s.flush},
		{"stop accepting", s.opts.DrainTimeout, func(ctx context.Context) error {
			// Cancel pending lease acquisitions first. A write that is waiting for another holder's
			// lease could otherwise use up the whole timeout of this phase.
			s.leases.StopPool()
			return s.stopAll(ctx, by("couch", "amqp"))
		}},
		{"finish accepted commits", s.opts.DrainTimeout, s.opts.Gate.Drain},
		{"release leases", s.opts.API.Deadline, func(ctx context.Context) error {
			if workerStillRunning {
				return errWorkerStillRunning
			}
			s.leases.ReleaseAll(ctx)
			return nil
		}},
		{"close sockets", time.Second, func(ctx context.Context) error {
			s.leases.Close()
			stopGate()
			return s.stopAll(ctx, by("control", "api", "admin", "events"))
		}},
		{"write releases to the registry", min(s.opts.DrainTimeout, releaseFlushTimeout), s.finishReleases},
		{"finish reads", s.opts.DrainTimeout, func(ctx context.Context) (err error) {
			for _, v := range by("couch") {
				err = errors.Join(err, v.finish(ctx))
			}
			return err
		}},
	} {
		if p.limit <= 0 {
			continue // Skip the phases for a child worker if there is no child.
		}
		ctx, done := context.WithTimeout(all, p.limit)
		start := time.Now()
		err := p.run(ctx)
		done()
		if err != nil {
			s.log.Warn("shutdown phase did not finish", zap.String("phase", p.name), zap.Error(err))
			continue
		}
		s.log.Info("shutdown phase done", zap.String("phase", p.name), zap.Duration("took", time.Since(start)))
	}
}

// flush forwards the messages that the worker published before it exited, and that are still in the
// socket buffers.
func (s *Sidecar) flush(ctx context.Context) error {
	if s.opts.Rabbit == nil {
		return nil
	}
	return s.opts.Rabbit.Flush(ctx)
}

// errWorkerStillRunning reports that a shutdown didn't release the leases because the worker didn't
// exit in time.
var errWorkerStillRunning = errors.New("the worker did not exit in time, so its leases were not released and will expire instead")

// abortTimeout is the extra time that a server gets to close its connections after its shutdown
// phase has timed out.
const abortTimeout = 500 * time.Millisecond

// stopAll stops the given servers concurrently. If a server still hasn't stopped abortTimeout after
// ctx is done, it is left to finish in the background, so that the leases can be released in time.
func (s *Sidecar) stopAll(ctx context.Context, servers []server) (err error) {
	results := make(chan error, len(servers))
	for _, v := range servers {
		s.group.Go(func() { results <- v.stop(ctx) })
	}
	timedOut := ctx.Done()
	var tooLate <-chan time.Time
	for left := len(servers); left > 0; {
		select {
		case result := <-results:
			err, left = cmp.Or(err, result), left-1
		case <-timedOut:
			timedOut, tooLate = nil, time.After(abortTimeout)
		case <-tooLate:
			return ctx.Err()
		}
	}
	return err
}

// watchChildStop notifies the job table when the child worker is asked to stop, as in a deploy.
// From then on, the worker may requeue healthy jobs, so a requeue doesn't indicate a failure.
func (s *Sidecar) watchChildStop(ctx context.Context) {
	select {
	case <-s.opts.Child.Stopping:
		s.jobs.RecordShutdown()
	case <-ctx.Done():
	}
}
