package dispatch

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/starintel/fencerider/rabbit/wire"
)

// aliasPrefix begins the broker's tag of a consumer that has the tag of a cancelled one with staying jobs. A quorum queue would
// take both for one consumer, and count these jobs against its prefetch. An alias sorts before the tags of spare consumers.
const aliasPrefix = "~fencerider.alias."

// aliasFor returns the broker's tag for a new consumer.
func (ch *Channel) aliasFor(tag string) string {
	if !slices.ContainsFunc(ch.held.deferred, func(a *Arrival) bool { return tag != "" && a.consumer == tag }) {
		return tag
	}
	return fmt.Sprintf("%s%012d", aliasPrefix, ch.consumers.number)
}

// workerTag returns the tag under which the worker knows a consumer.
func (from *source) workerTag() string { return cmp.Or(from.request.Tag, from.tag) }

// brokerTag returns the broker's tag of a running consumer of the worker.
func (c *consumers) brokerTag(tag string) string {
	for _, from := range c.running() {
		if from.workerTag() == tag && !from.cancelled {
			return from.tag
		}
	}
	return tag
}

// unalias returns a frame of the broker with the worker's consumer tag, or nil if the frame names no alias.
func (c *consumers) unalias(f wire.Frame) wire.Frame {
	if m := f.Method(); m != wire.BasicConsumeOK && m != wire.BasicCancel && m != wire.BasicCancelOK {
		return nil
	}
	tag, _ := wire.ParseName(f.Payload()) // no consumer has the empty tag
	if from := c.Source(tag); from != nil && from.workerTag() != tag {
		return wire.WithConsumerTag(f, from.workerTag())
	}
	return nil
}
