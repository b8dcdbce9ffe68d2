package dispatch

import (
	"slices"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/rabbit/wire"
)

// TrackMissingWrites starts tracking the job's permanently refused writes, so that its
// acknowledgment can be turned into a rejection. It returns nil if the job's rule has "on_refusal:
// ack", and for a job that its queue has dead-lettered after an earlier rejection, because the
// dead-letter exchange may send it back every time. `dead-letters resend` removes that history.
func (a *Arrival) TrackMissingWrites() *jobs.MissingWrites {
	if !a.Decision.AckOnRefusal && !a.wasRejected() {
		a.missing = new(jobs.MissingWrites)
	}
	return a.missing
}

// wasRejected reports whether the message's x-death header records a rejection in its current
// queue.
func (a *Arrival) wasRejected() (found bool) {
	isRejection := func(death map[string]wire.Field) bool {
		queue, _ := death["queue"].Text()
		reason, _ := death["reason"].Text()
		return queue == a.Queue && reason == "rejected"
	}
	if props := a.properties(); props != nil {
		props.Headers(func(f wire.Field) {
			found = found || f.Key == "x-death" && slices.ContainsFunc(f.Tables(), isRejection)
		})
	}
	return found
}

// missesWrite reports whether the delivery is a job that can be dead-lettered, and that has a
// permanently refused write.
func (d span) missesWrite() bool { return d.missing.Any() && !d.fromStream() }

// MissesWrite reports whether a job in the group has a permanently refused write.
func (u *AckGroup) MissesWrite() bool { return slices.ContainsFunc(u.spans, span.missesWrite) }

// RejectIncomplete returns frames that reject the group's jobs with permanently refused writes, and
// acknowledge its other deliveries. A job for which sentRetryMessage returns true is acknowledged,
// because that message preserves its work. The caller sends the frames instead of the ones in the
// [AckPart].
func (u *AckGroup) RejectIncomplete(sentRetryMessage func(jobs.Job) bool) (frames []byte) {
	for _, d := range u.spans {
		method := wire.BasicAck
		if d.missesWrite() && !sentRetryMessage(d.Job) {
			method = wire.BasicReject
			d.missing.RecordRejection()
		}
		frames = u.ch.appendAcks(frames, method, false, []span{d}, 0)
	}
	return frames
}
