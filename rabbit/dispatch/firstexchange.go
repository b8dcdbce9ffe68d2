package dispatch

import (
	"math"
	"strconv"
	"strings"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/wire"
)

// FirstExchange returns the exchange that first routed a job, which differs from m.Exchange if the
// job was resent or republished. It reads m.Queue, m.Exchange and m.Header.
//
// [wire.HeaderFirstExchange] counts only on a message that came through one of Fencerider's own
// exchanges, because workers copy a job's headers into other messages.
func FirstExchange(m policy.Delivery) string {
	if m.Header == nil || !isRepublished(m) && !strings.HasPrefix(m.Exchange, wire.ResendExchangePrefix) {
		return m.Exchange
	}
	if v := m.Header(wire.HeaderFirstExchange); v.Kind == policy.Text && len(v.Text) <= math.MaxUint8 {
		return v.Text
	}
	return m.Exchange
}

// isRepublished reports whether a message came through the republish exchange of its queue.
func isRepublished(m policy.Delivery) bool {
	queue, ok := strings.CutPrefix(m.Exchange, wire.RepublishExchangePrefix)
	return ok && queue == m.Queue
}

// restoreExchange shows the policy and the worker the exchange that first routed a job. Many
// workers publish a retry message to the exchange of the delivery, and may write to no other. A
// republished job also counts as a redelivery, so that it finds the requeue marker of its original.
func (a *Arrival) restoreExchange() {
	if isRepublished(a.message) {
		a.redelivered = true
		if a.message.Header != nil {
			copies, _ := strconv.Atoi(a.message.Header(wire.HeaderCopies).Text)
			a.copies.earlier = max(copies, 0)
		}
	}
	if first := FirstExchange(a.message); first != a.message.Exchange {
		a.message.Exchange, a.frames[0] = first, wire.WithExchange(a.frames[0], first)
	}
}
