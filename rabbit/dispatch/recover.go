package dispatch

import "github.com/starintel/fencerider/rabbit/wire"

// requeuesAll reports whether a frame of the worker is a basic.recover or basic.recover-async with
// requeue=true. RabbitMQ does not implement requeue=false, and closes the connection. The worker may
// then still be running its jobs, as after any other lost connection.
func requeuesAll(f wire.Frame) bool {
	const requeueAt = 4
	m, p := f.Method(), f.Payload()
	return (m == wire.BasicRecover || m == wire.BasicRecoverAsync) && len(p) > requeueAt && p[requeueAt]&1 != 0
}

// TakeRecovered removes and returns the deliveries that the worker gives back if a frame is
// basic.recover. They end as after a basic.nack of all deliveries with requeue, because the worker
// can no longer acknowledge them. No nack is sent, since the broker requeues them for the frame itself.
//
// The caller passes each result to [Dispatcher.Done], and then the frame to [Channel.HandleRequest]. It
// must not call [Channel.Advance] in between, which could deliver a job that is about to be requeued.
func (ch *Channel) TakeRecovered(f wire.Frame) (groups []*AckGroup) {
	if !requeuesAll(f) {
		return nil
	}
	nackAll := wire.Ack{Multiple: true, Requeue: true}.Append(nil, ch.ID(), wire.BasicNack)
	for _, p := range ch.SplitAck(nackAll) {
		if group := p.Group; group != nil {
			if group.Retry {
				keepPositions(group.spans) // these jobs cannot wait for their rerun in the sidecar
			}
			group.recovered = true
			groups = append(groups, group)
		}
	}
	return groups
}
