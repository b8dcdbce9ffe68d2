package proxy

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/proxy/control"
)

// monitorInterval is how often the sidecar runs the readiness checks in the background.
const monitorInterval = 15 * time.Second

// observeWarningInterval is how often a sidecar in observe mode repeats its warning that writes
// aren't protected.
const observeWarningInterval = 5 * time.Minute

// startupRecheckDelay is how soon the readiness checks are repeated if a server fails the first
// check. It is short because an operator may be watching the sidecar start.
const startupRecheckDelay = time.Second

// monitor runs the readiness checks periodically until ctx is done. It logs failures, and updates
// the metrics for the checks, the store's memory and the quarantine.
func (s *Sidecar) monitor(ctx context.Context) {
	lastWarning, log, checkFormat := time.Now(), newReadinessLogger(s.log, s.opts.Checks), s.opts.CheckFormat
	failsAtStart := slices.ContainsFunc(s.runChecks(ctx, log), func(c control.Check) bool { return c.Err != nil })
	if failsAtStart && retry.Sleep(ctx, startupRecheckDelay) {
		s.runChecks(ctx, log)
	}
	for ; ctx.Err() == nil; s.runChecks(ctx, log) {
		s.measureStore(ctx)
		if checkFormat != nil && checkFormat(ctx) == nil {
			checkFormat = nil
		}
		if !retry.Sleep(ctx, monitorInterval) {
			return
		}
		if s.opts.Observe && time.Since(lastWarning) > observeWarningInterval {
			lastWarning = time.Now()
			s.log.Warn(observeModeWarning)
		}
	}
}

// runChecks runs the readiness checks once, logs any changes, updates the check metrics, and
// returns the results.
func (s *Sidecar) runChecks(ctx context.Context, log *readinessLogger) []control.Check {
	checks, _ := s.checkReadiness(ctx)
	if ctx.Err() != nil {
		return nil
	}
	log.logChanges(ctx, checks)
	for _, c := range checks {
		ok := 0.0
		if c.OK {
			ok = 1
		}
		s.opts.Metrics.checks.WithLabelValues(c.Name).Set(ok)
	}
	return checks
}

// measureStore updates the gauges for the lease store's memory usage and for the number of locks
// with quarantined writes.
func (s *Sidecar) measureStore(ctx context.Context) {
	if s.opts.StoreMemory != nil {
		// Ignore errors here, because the readiness checks already report an unreachable store.
		if m, err := s.opts.StoreMemory(ctx); err == nil {
			s.opts.Metrics.storeMemoryRatio.Set(m.Share())
		}
	}
	if s.opts.CountQuarantined != nil {
		n, err := s.opts.CountQuarantined(ctx)
		if err == nil {
			s.opts.Metrics.quarantined.Set(float64(n))
		} else if ctx.Err() == nil {
			s.log.Debug("failed to count the keys with quarantined writes", zap.Error(err))
		}
	}
}
