package rabbit

import (
	"cmp"
	"slices"
	"strconv"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/observe"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/traffic"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// maxObservedBody is the size of the largest job body that observe mode reads. For a larger job,
// the observer sees only the headers.
const maxObservedBody = 16 << 20

// tap reports a connection's deliveries, acknowledgements and publishes to the observer without
// changing them. It tracks no channels unless the sidecar is in observe mode.
type tap struct {
	*connParams
	channels map[uint16]*tappedChannel
	// settings holds the prefetch and transaction mode of each channel.
	settings map[uint16]channelSettings
	// temporary lists the temporary queues most recently declared on the connection.
	temporary []string
}

// channelSettings holds a channel's prefetch for new consumers, its global prefetch, and whether it
// uses transactions.
type channelSettings struct {
	consumerPrefetch, globalPrefetch int
	transacted                       bool
}

// recordSettings updates the tap's state for a command that changes channel settings, declares a
// queue, or consumes from a queue.
func (t *tap) recordSettings(cmd command) {
	s := t.settings[cmd.channel]
	switch cmd.method {
	case wire.ChannelOpen:
		s = channelSettings{}
	case wire.TxSelect:
		s.transacted = true
	case wire.BasicQos:
		if q, _ := wire.ParseQos(cmd.frame.Payload()); q.Global { // the broker rejects malformed frames
			s.globalPrefetch = int(q.Messages)
		} else {
			s.consumerPrefetch, s.globalPrefetch = int(q.Messages), 0
		}
	case wire.QueueDeclare:
		if q, _ := wire.ParseQueueDeclare(cmd.frame.Payload()); q.Temporary {
			t.temporary = append(t.temporary[max(0, len(t.temporary)-traffic.MaxNames):], q.Queue)
		}
	case wire.BasicConsume:
		if q, err := wire.ParseConsume(cmd.frame.Payload()); err == nil {
			from := traffic.Consumer{Queue: q.Queue, AutoAck: q.NoAck, Temporary: slices.Contains(t.temporary, q.Queue)}
			t.channel(cmd.channel).RecordConsumer(from, min(cmp.Or(s.consumerPrefetch, s.globalPrefetch), cmp.Or(s.globalPrefetch, s.consumerPrefetch)))
		}
	case wire.BasicGet:
		if q, err := wire.ParseGet(cmd.frame.Payload()); err == nil {
			t.channel(cmd.channel).RecordGet(traffic.Consumer{Queue: q.Queue, AutoAck: q.NoAck, Temporary: slices.Contains(t.temporary, q.Queue)})
		}
	default:
		return
	}
	if t.settings == nil {
		t.settings = make(map[uint16]channelSettings)
	}
	t.settings[cmd.channel] = s
}

// tappedChannel is the tap's state for a channel that has consumed from a queue.
type tappedChannel struct {
	*observe.Channel
	// arriving is the delivery whose frames are still arriving, and left is the number of its body
	// bytes still to come.
	arriving *observe.Delivery
	left     uint64
}

// channel returns the tap's state for channel id, creating it on first use.
func (t *tap) channel(id uint16) *tappedChannel {
	if t.channels == nil {
		t.channels = make(map[uint16]*tappedChannel)
	}
	if t.channels[id] == nil {
		t.channels[id] = &tappedChannel{Channel: t.opts.Observe.Channel()}
	}
	return t.channels[id]
}

// beginDelivery records the first frame of a delivery.
func (t *tap) beginDelivery(ch *session.Channel, v wire.Delivery, from traffic.Consumer) {
	d := &observe.Delivery{Consumer: from, Tag: v.Tag}
	d.Message = traffic.Message{Exchange: v.Exchange, RoutingKey: v.RoutingKey, Transacted: ch.Transacted()}
	if t.worker != nil {
		d.Allows = t.worker.Allows
	}
	t.channel(ch.ID()).arriving = d
}

// fromBroker observes a frame from the broker before it is forwarded to the worker.
func (t *tap) fromBroker(f wire.Frame) {
	ch := t.channels[f.Channel()]
	if ch == nil {
		return
	}
	d := ch.arriving
	switch m := f.Method(); {
	case m == wire.ChannelClose, m == wire.ChannelCloseOK:
		ch.Close()
		delete(t.channels, f.Channel())
		return
	case d == nil, f.Type() == wire.FrameMethod:
		return
	case f.Type() == wire.FrameHeader:
		h, _ := wire.ParseHeader(f.Payload()) // a malformed header yields no properties or size
		if props, err := wire.ParseProperties(h.Properties); err == nil {
			d.Full, d.Headers = attemptMessage(d.Exchange, d.RoutingKey, props, nil), headerTexts(props)
			d.AddUnleased = func(m policy.Delivery, reason string, policyErr error) func(bool) {
				return t.recordUnleased(jobs.UnleasedJob{Reason: reason}, m, props, policyErr)
			}
		}
		if ch.left = h.BodySize; ch.left <= maxObservedBody {
			d.Body = make([]byte, 0, ch.left)
		}
	default:
		if d.Body != nil {
			d.Body = append(d.Body, f.Payload()...)
		}
		ch.left -= min(ch.left, uint64(len(f.Payload())))
	}
	if ch.left > 0 {
		return
	}
	ch.arriving, d.Full.Body = nil, d.Body
	if err := ch.Deliver(*d); err != nil {
		t.recordWouldRefuse("delivery", err, zap.String("queue", d.Queue))
	}
}

// fromWorker observes a command from the worker. All earlier commands must already have been
// processed.
func (t *tap) fromWorker(cmd command) {
	t.recordSettings(cmd)
	switch ch, p := t.channels[cmd.channel], cmd.publish; {
	case p != nil:
		m := traffic.Message{Exchange: p.Exchange, RoutingKey: p.RoutingKey, Headers: headerTexts(p.Props), Body: p.Body}
		m.Transacted = t.settings[cmd.channel].transacted
		t.opts.Observe.Publish(m, attemptMessageOf(p))
	case ch == nil:
	case cmd.isRecover():
		ch.Requeue()
	case cmd.isAckOrReject():
		a, _ := wire.ParseAcknowledgement(cmd.method, cmd.frame.Payload()) // the broker rejects malformed frames
		if a.Requeue {
			ch.End(a.Tag, a.Multiple)
			return
		}
		for _, job := range ch.Acknowledge(a.Tag, a.Multiple) {
			if job.Err != nil {
				t.recordWouldRefuse("acknowledgement", job.Err, zap.String("queue", job.Queue), zap.String("target_id", job.Key))
			} else {
				t.opts.OnResult(fence.WriteResult{Acknowledgement: true})
			}
		}
	}
}

// hasJobs reports whether the worker has any unacknowledged job on the channel.
func (t *tap) hasJobs(channel uint16) bool {
	return t.channels[channel] != nil && t.channels[channel].HasJobs()
}

// end tells the observer that the connection has closed, which requeues all its deliveries.
func (t *tap) end() {
	for _, ch := range t.channels {
		ch.Close()
	}
}

// headerTexts returns the message headers that a policy can use, which are those with string or
// numeric values, formatted as strings.
func headerTexts(props *wire.Properties) map[string]string {
	texts := map[string]string{}
	props.Headers(func(f wire.Field) {
		if text, ok := f.Text(); ok {
			texts[f.Key] = text
		} else if n, ok := f.Integer(); ok {
			texts[f.Key] = strconv.FormatInt(n, 10)
		} else if n, ok := f.Float(); ok {
			texts[f.Key] = policy.FloatValue(n).Text
		}
	})
	return texts
}
