package dispatch

import "github.com/starintel/fencerider/fence/jobs"

// RecordBrokerClose records why RabbitMQ closes the channel, and returns the number of jobs that
// the worker has on it. Call it before the session drops these jobs.
func (ch *Channel) RecordBrokerClose(reason string) (atWorker int) {
	ch.CloseReason().Set(reason)
	for _, d := range ch.unacked.spans {
		if d.Job != nil || d.endUnleased != nil {
			atWorker++
		}
	}
	return atWorker
}

// CloseReason is [jobs.Request].Close for the jobs of the channel.
func (ch *Channel) CloseReason() *jobs.CloseReason {
	if ch.closeReason == nil {
		ch.closeReason = &jobs.CloseReason{}
	}
	return ch.closeReason
}
