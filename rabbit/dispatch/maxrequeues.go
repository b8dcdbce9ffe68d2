package dispatch

import (
	"errors"
	"hash/crc64"
	"strconv"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// headerAcquiredCount is like [headerDeliveryCount], but from RabbitMQ 4.3 on it also counts
	// the requeues that aren't treated as failed attempts.
	headerAcquiredCount = "x-acquired-count"
	// headerSentTime holds the time at which the broker sent a delivery. RabbitMQ 4.2 and later add
	// it if message_interceptors.outgoing.timestamp is enabled.
	headerSentTime = "x-opt-rabbitmq-sent-time"
)

// isPerDeliveryHeader reports whether RabbitMQ sets the header anew on each delivery. As of
// RabbitMQ 4.3, these are the only headers that change when a job is requeued.
func isPerDeliveryHeader(header string) bool {
	return header == headerDeliveryCount || header == headerAcquiredCount || header == headerSentTime
}

// Fingerprint returns a second checksum, which tells apart messages that have the same [Digest];
// see [jobs.Request.Fingerprint]. It covers the headers and ID properties that the digest omits.
// Headers that change on each delivery or copy are left out. The result is empty unless the job's
// rule sets max_requeues.
func (a *Arrival) Fingerprint() string {
	if a.Decision.MaxRequeues == 0 {
		return ""
	}
	props := a.properties()
	if props == nil {
		return ""
	}
	var headers uint64
	props.Headers(func(f wire.Field) {
		if !isPerDeliveryHeader(f.Key) && !isCopyHeader(f.Key) {
			headers += crc64.Checksum(f.Raw, digestTable)
		}
	})
	var ids []byte
	for _, property := range []func() (string, bool){props.CorrelationID, props.ReplyTo, props.Type, props.AppID, props.UserID} {
		text, _ := property()
		ids = wire.AppendShort(ids, text)
	}
	return strconv.FormatUint(crc64.Update(headers, digestTable, ids), 16)
}

// reachedMaxRequeues reports whether a held job must be rejected because it has reached its rule's
// max_requeues.
func (a *Arrival) reachedMaxRequeues() bool { return errors.Is(a.cause, jobs.ErrMaxRequeues) }

// rejectForMaxRequeues rejects a held job that has reached max_requeues. The caller must remove the
// delivery from the held queue.
func (s *Dispatcher) rejectForMaxRequeues(ch *Channel, a *Arrival) {
	ch.held.toReject = append(ch.held.toReject, s.unhold(ch, a))
	a.Job.RejectForMaxRequeues()
}
