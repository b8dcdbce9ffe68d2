package proxy

import (
	"context"
	"time"

	"go.uber.org/zap"
	"golang.org/x/time/rate"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/proxy/why"
)

const (
	// blockedCallInterval is the pause between two searches for jobs that wait for the lease of their caller.
	blockedCallInterval = time.Second
	// blockedCallWarningInterval is the shortest time between two log lines about such jobs.
	blockedCallWarningInterval = time.Minute
)

// watchBlockedCalls finds and logs the jobs that wait for the lease of the job that called them, until ctx ends.
func (s *Sidecar) watchBlockedCalls(ctx context.Context) {
	warning := rate.Sometimes{Interval: blockedCallWarningInterval}
	for s.opts.Why != nil && retry.Sleep(ctx, blockedCallInterval) {
		all := s.jobs.WaitingWithSender()
		blocked := s.opts.Why.BlockedCalls(ctx, all)
		s.blockedCalls.Store(&blocked)
		for _, j := range all {
			if detail := blocked[why.CallIDOf(j)]; detail != "" {
				warning.Do(func() {
					s.log.Warn("a job waits for the lease of the job that called it", zap.String("target_id", j.Identity.TargetID),
						zap.String("queue", j.Queue), zap.String("reason", detail), zap.String("advice", why.CallerAdvice))
				})
			}
		}
	}
}

// jobStatus returns all jobs, with the details that watchBlockedCalls has found.
func (s *Sidecar) jobStatus() []jobs.Status {
	all, blocked := s.jobs.Status(), s.blockedCalls.Load()
	if blocked == nil {
		return all
	}
	for i, j := range all {
		if detail := (*blocked)[why.CallIDOf(j)]; detail != "" && j.State == jobs.Waiting {
			all[i].Detail = detail
		}
	}
	return all
}
