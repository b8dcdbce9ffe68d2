package rabbit

import (
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
)

// ackDelayAfterStall is how long acknowledgements wait after a stall, so that a connection that the broker has closed is noticed.
const ackDelayAfterStall = time.Second

// stallWindow is how long the end of a connection is attributed to a stall.
const stallWindow = 10 * time.Second

// stallDetector detects from the gaps between a loop's ticks that the sidecar has stood still. It is safe for concurrent use.
type stallDetector struct {
	mu sync.Mutex
	// clock is nil unless the loop runs. limit is the longest gap that RabbitMQ is sure to tolerate.
	clock leaseclient.Clock
	limit time.Duration
	// gapBegan and checked are boot times. left is the remainder of stallWindow.
	gapBegan, checked, left time.Duration
}

// recordTick records a tick of the loop.
func (s *stallDetector) recordTick(clock leaseclient.Clock, heartbeat time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clock = clock
	s.check()
	s.gapBegan, s.limit = s.checked, heartbeat*3/2
}

// end records that the connection marks no further job.
func (s *stallDetector) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clock, s.left = nil, 0
}

// within reports whether the sidecar has run for less than d since a stall. The caller may run before the next tick.
func (s *stallDetector) within(d time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.clock != nil {
		s.check()
	}
	return stallWindow-s.left < d
}

// check reads the clock. A further short pause counts as two ticks, since nothing is noticed during it. s.mu must be held.
func (s *stallDetector) check() {
	now := s.clock.Boot()
	s.left, s.checked = s.left-min(now-s.checked, 2*tickInterval), now
	if s.limit > 0 && now-s.gapBegan > s.limit {
		s.gapBegan, s.left = now, stallWindow
	}
}

// awaitCloses delays acknowledgements after a stall. An unfenced message is decided even if its connection is closed.
func (l *loop) awaitCloses(barriers []*barrier) {
	for _, m := range barriers {
		l.await(func() bool { return l.session.BrokerLost() || !m.in.stall.within(ackDelayAfterStall) })
	}
	l.await(func() bool { return l.session.BrokerLost() || !l.intake.stall.within(ackDelayAfterStall) })
}

// retryAffectedJobs marks the jobs that must run again because the sidecar has caused the end of the connection. A message
// without a confirm may be that of any job of the worker. The call must precede [intake.stop], which passes the barriers.
func (l *loop) retryAffectedJobs(reason error) {
	if l.session.BrokerLost() || l.session.BrokerClosed() {
		return
	}
	mayPublish, pending := l.intake.fireAndForgetState()
	mayHaveLost := l.sentUnfenced || pending
	switch stalled := l.intake.stall.within(stallWindow); {
	case stalled && (mayHaveLost || mayPublish):
		l.lostInStall = true
		l.retryWorkerJobs(jobs.SidecarStalled)
	case stalled: // RabbitMQ requeues the connection's own jobs, so the mark only names the cause
		l.opts.Jobs.MarkAllForRetry(jobs.SidecarStalled, func(_ leaseclient.Identity, channel uint64) bool {
			return slices.ContainsFunc(l.session.Channels(), func(ch *session.Channel) bool { return ch.Number == channel })
		})
	case mayHaveLost && isSidecarLimit(cmp.Or(context.Cause(l.ctx), reason)):
		l.retryWorkerJobs(jobs.MessagesUndecided)
	}
}

// retryWorkerJobs marks the jobs that the worker has in hand on any connection.
func (l *loop) retryWorkerJobs(cause jobs.RetryCause) {
	may := fence.RestrictionOf(l.leases())
	l.opts.Jobs.MarkAllForRetry(cause, func(id leaseclient.Identity, _ uint64) bool { return may == nil || may(id) })
}

// isSidecarLimit reports whether a connection ends at a limit of the sidecar, and not because a peer has gone.
func isSidecarLimit(reason error) bool {
	limits := []error{errUnconfirmed, errLate, errChannelOpen, errSlowWorker, os.ErrDeadlineExceeded}
	return !errors.Is(reason, errBrokerLost) && slices.ContainsFunc(limits, func(e error) bool { return errors.Is(reason, e) })
}
