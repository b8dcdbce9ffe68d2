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

// ackDelayAfterStall is how long acknowledgements are delayed after the sidecar process has
// stalled. The delay gives the sidecar time to notice connections that the broker closed during the
// stall.
const ackDelayAfterStall = time.Second

// stallWindow is how long after a sidecar stall a closed connection is blamed on that stall.
const stallWindow = 10 * time.Second

// stallDetector detects that the sidecar process was frozen, from the gaps between a loop's ticks.
// It is safe for concurrent use.
type stallDetector struct {
	mu sync.Mutex
	// clock is nil while the loop isn't running. limit is the longest stall that RabbitMQ is sure
	// to tolerate without closing the connection.
	clock leaseclient.Clock
	limit time.Duration
	// gapBegan is when the current gap between ticks began, and checked is when the clock was last
	// read, both as time since boot. left is how much of stallWindow remains after the last stall.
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

// end turns the detector off once the connection will mark no more jobs for retry, so that
// acknowledgements stop waiting for it.
func (s *stallDetector) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clock, s.left = nil, 0
}

// within reports whether the sidecar has been running for less than d since its last stall. It
// reads the clock itself, because after a stall the caller may run before the loop's next tick.
func (s *stallDetector) within(d time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.clock != nil {
		s.check()
	}
	return stallWindow-s.left < d
}

// check reads the clock, counts down the stall window, and restarts the window if it detects a new
// stall. A shorter pause counts as at most two ticks, because the sidecar can't notice closed
// connections while it is paused. s.mu must be held.
func (s *stallDetector) check() {
	now := s.clock.Boot()
	s.left, s.checked = s.left-min(now-s.checked, 2*tickInterval), now
	if s.limit > 0 && now-s.gapBegan > s.limit {
		s.gapBegan, s.left = now, stallWindow
	}
}

// awaitCloses delays acknowledgements for ackDelayAfterStall after the sidecar process was frozen,
// so that the sidecar first notices any connections that the broker has closed. Waiting for the
// worker's earlier publishes (the barriers) isn't enough, because an unfenced message passes even
// if its connection is already closed.
func (l *loop) awaitCloses(barriers []*barrier) {
	for _, m := range barriers {
		l.await(func() bool { return l.session.BrokerLost() || !m.in.stall.within(ackDelayAfterStall) })
	}
	l.await(func() bool { return l.session.BrokerLost() || !l.intake.stall.within(ackDelayAfterStall) })
}

// retryAffectedJobs marks jobs for retry if the sidecar itself caused the connection to close, by
// stalling or hitting one of its limits. If a message without confirms may have been lost, it marks
// all of the worker's jobs, because any of them could have sent the message.
//
// It must be called before [intake.stop], which unblocks the acknowledgements that are waiting for
// this connection's publishes.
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
	case stalled: // RabbitMQ requeues this connection's jobs anyway, so just record the cause
		l.opts.Jobs.MarkAllForRetry(jobs.SidecarStalled, func(_ leaseclient.Identity, channel uint64) bool {
			return slices.ContainsFunc(l.session.Channels(), func(ch *session.Channel) bool { return ch.Number == channel })
		})
	case mayHaveLost && isSidecarLimit(cmp.Or(context.Cause(l.ctx), reason)):
		l.retryWorkerJobs(jobs.MessagesUndecided)
	}
}

// retryWorkerJobs marks all jobs that are at this worker for retry, whichever connection delivered
// them.
func (l *loop) retryWorkerJobs(cause jobs.RetryCause) {
	may := fence.RestrictionOf(l.leases())
	l.opts.Jobs.MarkAllForRetry(cause, func(id leaseclient.Identity, _ uint64) bool { return may == nil || may(id) })
}

// isSidecarLimit reports whether reason means that the sidecar closed the connection because of one
// of its own timeouts or limits, rather than because a peer went away.
func isSidecarLimit(reason error) bool {
	limits := []error{errUnconfirmed, errLate, errChannelOpen, errSlowWorker, os.ErrDeadlineExceeded}
	return !errors.Is(reason, errBrokerLost) && slices.ContainsFunc(limits, func(e error) bool { return errors.Is(reason, e) })
}
