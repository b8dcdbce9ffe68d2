package dispatch

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/starintel/fencerider/rabbit/wire"
)

// aliasPrefix is the prefix of the substitute consumer tags that the sidecar sends to the broker. A
// new consumer needs a substitute if it reuses the tag of a cancelled consumer whose jobs the
// sidecar hasn't requeued yet (deferred jobs). With the same tag, a quorum queue would treat the
// two as one consumer, and count those jobs against the new prefetch. Aliases sort before the tags
// of look-ahead consumers.
const aliasPrefix = "~fencerider.alias."

// aliasFor returns the tag to send to the broker for a new consumer: the worker's own tag, or an
// alias if a deferred job still uses that tag.
func (ch *Channel) aliasFor(tag string) string {
	if !slices.ContainsFunc(ch.held.deferred, func(a *Arrival) bool { return tag != "" && a.consumer == tag }) {
		return tag
	}
	return fmt.Sprintf("%s%012d", aliasPrefix, ch.consumers.number)
}

// workerTag returns the tag under which the worker knows a consumer.
func (from *source) workerTag() string { return cmp.Or(from.request.Tag, from.tag) }

// brokerTag translates the worker's tag for an active consumer into the tag that the broker knows.
func (c *consumers) brokerTag(tag string) string {
	for _, from := range c.running() {
		if from.workerTag() == tag && !from.cancelled {
			return from.tag
		}
	}
	return tag
}

// unalias returns a copy of a frame from the broker with the consumer's alias replaced by the
// worker's own tag. It returns nil if the frame contains no alias.
func (c *consumers) unalias(f wire.Frame) wire.Frame {
	if m := f.Method(); m != wire.BasicConsumeOK && m != wire.BasicCancel && m != wire.BasicCancelOK {
		return nil
	}
	tag, _ := wire.ParseName(f.Payload()) // on error the tag is empty, which matches no consumer
	if from := c.Source(tag); from != nil && from.workerTag() != tag {
		return wire.WithConsumerTag(f, from.workerTag())
	}
	return nil
}
