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
	// blockedCallInterval is how often the sidecar checks for jobs that are waiting for a lease
	// held by the job that called them.
	blockedCallInterval = time.Second
	// blockedCallWarningInterval is the minimum time between warnings about jobs that are blocked
	// by their caller's lease.
	blockedCallWarningInterval = time.Minute
)

// watchBlockedCalls periodically finds and logs jobs that are waiting for a lease held by the job
// that called them. It runs until ctx is done.
func (s *Sidecar) watchBlockedCalls(ctx context.Context) {
	warning := rate.Sometimes{Interval: blockedCallWarningInterval}
	for s.opts.Why != nil && retry.Sleep(ctx, blockedCallInterval) {
		all := s.jobs.WaitingWithSender()
		blocked := s.opts.Why.BlockedCalls(ctx, all)
		s.blockedCalls.Store(&blocked)
		for _, j := range all {
			if detail := blocked[why.CallIDOf(j)]; detail != "" {
				warning.Do(func() {
					s.log.Warn("a job is blocked because the job that called it holds the lease on the same key",
						zap.String("target_id", j.Identity.TargetID),
						zap.String("queue", j.Queue), zap.String("reason", detail), zap.String("advice", why.CallerAdvice))
				})
			}
		}
	}
}

// jobStatus returns the status of every job. If watchBlockedCalls found that a job is waiting for
// its caller's lease, the job's Detail says so.
func (s *Sidecar) jobStatus() []jobs.Status {
	all, blocked := s.jobs.Status(), s.blockedCalls.Load()
	if blocked == nil || len(*blocked) == 0 {
		return all
	}
	for i, j := range all {
		if detail := (*blocked)[why.CallIDOf(j)]; detail != "" && j.State == jobs.Waiting {
			all[i].Reason, all[i].Detail = jobs.ReasonCallerHoldsKey, detail
		}
	}
	return all
}
