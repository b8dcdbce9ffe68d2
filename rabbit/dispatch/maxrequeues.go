package dispatch

import (
	"errors"
	"hash/crc64"
	"strconv"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// headerAcquiredCount is like [headerDeliveryCount]. From RabbitMQ 4.3 on, it also counts the returns that are no failures.
	headerAcquiredCount = "x-acquired-count"
	// headerSentTime is the time of a delivery. RabbitMQ adds it from 4.2 on, with message_interceptors.outgoing.timestamp.
	headerSentTime = "x-opt-rabbitmq-sent-time"
)

// isPerDeliveryHeader reports whether RabbitMQ sets a header at each delivery. Up to 4.3, it changes no other header of a requeued job.
func isPerDeliveryHeader(header string) bool {
	return header == headerDeliveryCount || header == headerAcquiredCount || header == headerSentTime
}

// Fingerprint is [jobs.Request.Fingerprint]. It covers the headers and the ids that the digest leaves out, except the headers that
// change with each delivery.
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
		if !isPerDeliveryHeader(f.Key) {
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

// reachedMaxRequeues reports whether a held job is to be rejected under max_requeues.
func (a *Arrival) reachedMaxRequeues() bool { return errors.Is(a.cause, jobs.ErrMaxRequeues) }

// rejectForMaxRequeues rejects a held job. The caller removes the delivery from the held queue.
func (s *Dispatcher) rejectForMaxRequeues(ch *Channel, a *Arrival) {
	ch.held.toReject = append(ch.held.toReject, s.unhold(ch, a))
	a.Job.RejectForMaxRequeues()
}
