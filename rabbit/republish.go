package rabbit

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/jobs/outage"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
)

const (
	// republishWait is how long the sidecar keeps publishing copies of waiting jobs while the
	// worker's commands wait.
	republishWait = 5 * time.Second
	// republishGrace is the extra time for the confirms of the last copies. Without a confirm, a
	// job may be in its queue twice.
	republishGrace = 3 * time.Second
	// refillWait is how long the broker may take to refill a prefetch after an acknowledgement.
	refillWait = 100 * time.Millisecond
	// markerWait limits the wait for the copies that come back to find their requeue markers.
	markerWait = time.Second
)

var errRepublishTooSlow = fmt.Errorf("RabbitMQ did not take the copies within %s", republishWait)

// republish publishes copies of the waiting jobs that another requeue would bring too close to the
// default delivery limit, and acknowledges the originals. due selects the jobs that are about to be
// requeued.
func (l *loop) republish(due dispatch.Due, channels ...*session.Channel) {
	deadline := l.host.now().Add(republishWait)
	for _, ch := range channels {
		// The acknowledgements free the prefetch, so the broker may deliver more such jobs.
		for more := true; more; {
			all := dispatch.Of(ch).Republications(due)
			more = len(all) > 0 && l.republishAll(ch, all, deadline)
		}
	}
}

// republishAll republishes jobs of one channel, and reports whether it has moved any.
func (l *loop) republishAll(ch *session.Channel, all []*dispatch.Republication, deadline time.Time) (movedAny bool) {
	l.dispatch.Pause(true)
	defer l.dispatch.Pause(false)
	defer l.server.TrackHeldRequest()()

	start := l.host.now()
	for _, r := range all {
		selected := r.Left
		err := l.publishCopies(ch, r, deadline)
		moved := selected - r.Left
		l.opts.OnRepublished(moved, r.Left)
		if moved > 0 {
			movedAny = true
			l.log.Info("moved waiting jobs to the back of their queue, because they were close to RabbitMQ's default delivery limit",
				zap.String("queue", r.Queue), zap.Int("jobs", moved))
		}
		if err != nil {
			l.log.Warn("could not republish waiting jobs that are close to RabbitMQ's default delivery limit, so they keep their delivery count",
				zap.String("queue", r.Queue), zap.Int("jobs", r.Left), zap.Error(err))
		}
	}
	if movedAny {
		// Wait until the broker has read the acknowledgements, because closing the socket could
		// discard them. Then wait for the deliveries that they cause, which would otherwise cross
		// the worker's cancel or close.
		d := dispatch.Of(ch)
		if !l.session.EndedAtBroker(ch) {
			l.outbox.add(framesFor(ch, d.Probe()))
		}
		l.awaitWithin(closeWait, func() bool { return d.Answered() || l.session.EndedAtBroker(ch) })
		l.awaitWithin(refillWait, func() bool { return false })
		l.awaitWithin(markerWait, func() bool { return d.CopiesHavePositions(start) })
	}
	return movedAny
}

// publishCopies publishes the copies for one queue, and acknowledges the originals of those that
// the broker has confirmed.
func (l *loop) publishCopies(ch *session.Channel, r *dispatch.Republication, deadline time.Time) (err error) {
	left := deadline.Sub(l.host.now())
	if left <= 0 {
		return errRepublishTooSlow
	}
	ctx, cancel := context.WithTimeoutCause(l.ctx, left+republishGrace, errRepublishTooSlow)
	defer cancel()
	defer func() {
		if err != nil && ctx.Err() != nil {
			err = context.Cause(ctx)
		}
	}()

	l.republishingSince = l.host.now()
	defer func() { l.republishingSince = time.Time{} }()

	var to *settle.Republisher
	if l.call(func() { to, err = settle.OpenRepublisher(ctx, l.server.up, l.vhost, r.Queue, r.MayBeOrdered) }); err != nil {
		return err
	}
	defer l.call(to.Close)
	for err == nil && r.HasNext() {
		if l.host.now().After(deadline) {
			err = errRepublishTooSlow
			break
		}
		copies := r.Next()
		var isConfirmed []bool
		l.call(func() { isConfirmed, err = to.Publish(copies) })
		r.Confirmed(isConfirmed)
	}
	l.outbox.add(framesFor(ch, r.Finish()))
	l.advance(ch)
	return err
}

// republishesSlowly reports whether the worker's commands are waiting for a slow broker to take copies.
func (l *loop) republishesSlowly(now time.Time) bool {
	return !l.republishingSince.IsZero() && now.Sub(l.republishingSince) >= outage.SlowCall
}
