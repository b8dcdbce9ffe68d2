package dispatch

import "github.com/starintel/fencerider/fence/jobs"

// RecordBrokerClose records why RabbitMQ is closing the channel, and returns how many
// unacknowledged jobs the worker has on it. Call it before the session drops those jobs.
func (ch *Channel) RecordBrokerClose(reason string) (atWorker int) {
	ch.CloseReason().Set(reason)
	for _, d := range ch.unacked.spans {
		if d.Job != nil || d.endUnleased != nil {
			atWorker++
		}
	}
	return atWorker
}

// CloseReason returns the object that will record why the broker closed the channel. All of the
// channel's jobs share it through the Close field of [jobs.Request].
func (ch *Channel) CloseReason() *jobs.CloseReason {
	if ch.closeReason == nil {
		ch.closeReason = &jobs.CloseReason{}
	}
	return ch.closeReason
}
