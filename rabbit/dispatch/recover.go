package dispatch

import "github.com/starintel/fencerider/rabbit/wire"

// requeuesAll reports whether a frame from the worker is basic.recover or basic.recover-async with
// requeue=true. RabbitMQ doesn't implement requeue=false and responds by closing the connection. In
// that case the worker may still be running its jobs, as after any other lost connection.
func requeuesAll(f wire.Frame) bool {
	const requeueAt = 4
	m, p := f.Method(), f.Payload()
	return (m == wire.BasicRecover || m == wire.BasicRecoverAsync) && len(p) > requeueAt && p[requeueAt]&1 != 0
}

// TakeRecovered removes and returns the worker's unacknowledged deliveries if f is a basic.recover,
// and returns nil otherwise. The worker can no longer acknowledge those deliveries, so they are
// treated as if it had requeued them all with basic.nack. No nack is actually sent, because
// basic.recover itself makes the broker requeue them.
//
// The caller must pass each group to [Dispatcher.Done], and then pass f to [Channel.HandleRequest].
// It must not call [Channel.Advance] in between, because that could deliver a job that is about to
// be requeued.
func (ch *Channel) TakeRecovered(f wire.Frame) (groups []*AckGroup) {
	if !requeuesAll(f) {
		return nil
	}
	nackAll := wire.Ack{Multiple: true, Requeue: true}.Append(nil, ch.ID(), wire.BasicNack)
	for _, p := range ch.SplitAck(nackAll) {
		if group := p.Group; group != nil {
			if group.Retry {
				keepPositions(group.spans) // the broker requeues these jobs, so they can't be retried locally
			}
			group.recovered = true
			groups = append(groups, group)
		}
	}
	return groups
}
