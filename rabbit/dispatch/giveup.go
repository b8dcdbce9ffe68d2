package dispatch

import (
	"errors"
	"hash/crc64"
	"strconv"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/rabbit/wire"
)

// headerAcquiredCount is like [headerDeliveryCount]. From RabbitMQ 4.3 on, it also counts the returns that are no failures.
const headerAcquiredCount = "x-acquired-count"

// Fingerprint is [jobs.Request.Fingerprint]. It covers the headers and the ids that the digest leaves out, except the headers in
// which a queue counts deliveries.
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
		if f.Key != headerDeliveryCount && f.Key != headerAcquiredCount {
			headers += crc64.Checksum(f.Raw, sums)
		}
	})
	var ids []byte
	for _, property := range []func() (string, bool){props.CorrelationID, props.ReplyTo, props.Type, props.AppID, props.UserID} {
		text, _ := property()
		ids = wire.AppendShort(ids, text)
	}
	return strconv.FormatUint(crc64.Update(headers, sums, ids), 16)
}

// givenUp reports whether a held job is to be rejected under max_requeues.
func (a *Arrival) givenUp() bool { return errors.Is(a.cause, jobs.ErrGivenUp) }

// giveUp rejects a held job. The caller removes the delivery from the held queue.
func (s *Dispatcher) giveUp(ch *Channel, a *Arrival) {
	ch.held.dead = append(ch.held.dead, s.unhold(ch, a))
	a.Job.GiveUp()
}
