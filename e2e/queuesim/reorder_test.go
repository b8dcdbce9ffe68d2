package queuesim

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// maxUnconfirmed is how many commands a channel sends to a quorum queue before it waits for the
	// queue to apply them (quorum_commands_soft_limit).
	maxUnconfirmed = 32
	// maxSortedKeys is the size up to which an Erlang map is sorted. Larger maps are in hash order.
	maxSortedKeys = 32
)

// requeueCommand requeues deliveries of one consumer.
type requeueCommand struct {
	deliveries []*delivery
	cause      wire.Method
}

// commandBurst is the state of the requeues that a channel has read without a pause. A quorum queue
// confirms none of them before the burst is over.
type commandBurst struct {
	sent    int
	waiting []requeueCommand
}

// inMapOrder sorts values like the keys of an Erlang map.
func inMapOrder[T any, K cmp.Ordered](all []T, key func(T) K) {
	slices.SortStableFunc(all, func(x, y T) int { return cmp.Compare(key(x), key(y)) })
	if distinct := slices.CompactFunc(slices.Clone(all), func(x, y T) bool { return key(x) == key(y) }); len(distinct) > maxSortedKeys {
		hash := func(v T) uint32 { return crc32.ChecksumIEEE(fmt.Append(nil, key(v))) }
		slices.SortStableFunc(all, func(x, y T) int { return cmp.Compare(hash(x), hash(y)) })
	}
}

// requeueFrame requeues the deliveries that one nack or reject covers, with one command per consumer.
func (b *broker) requeueFrame(ch *channel, all []*delivery, cause wire.Method) {
	slices.SortStableFunc(all, func(x, y *delivery) int { return cmp.Compare(x.consumer.tag, y.consumer.tag) })
	for len(all) > 0 {
		from, n := all[0].consumer, 1
		for n < len(all) && all[n].consumer == from {
			n++
		}
		command, burst := requeueCommand{all[:n], cause}, &ch.burst
		all = all[n:]
		i := slices.IndexFunc(burst.waiting, func(c requeueCommand) bool { return c.deliveries[0].consumer == from && c.cause == cause })
		switch {
		case !from.queue.quorum:
			b.apply(command)
		case burst.sent < maxUnconfirmed:
			burst.sent++
			b.apply(command)
		case i >= 0:
			burst.waiting[i].deliveries = slices.Concat(burst.waiting[i].deliveries, command.deliveries)
		default:
			burst.waiting = append(burst.waiting, command)
		}
	}
}

// endBurst applies the commands that a channel has collected, with the last consumer first.
func (b *broker) endBurst(ch *channel) {
	waiting := ch.burst.waiting
	ch.burst = commandBurst{}
	inMapOrder(waiting, func(c requeueCommand) int { return c.deliveries[0].consumer.number })
	for _, command := range slices.Backward(waiting) {
		b.apply(command)
	}
}

func (b *broker) apply(c requeueCommand) {
	if b.version < rabbit42 {
		inMapOrder(c.deliveries, func(d *delivery) uint64 { return d.tag })
	}
	for _, d := range c.deliveries {
		b.requeue(d.message, c.cause)
	}
}

// The worker restarts three times while the sidecar holds the whole backlog.
func TestLongBacklogKeepsItsOrderWhenItIsRequeued(t *testing.T) {
	const plan = "backlog=200 freeJobs=1 jobTime=1s prefetch=3 jobsPerLife=3 cancels=after-work ends=sidecar later=settles "
	for _, choice := range []string{"queue=classic", "rabbitmq=4.3", "queue=single rabbitmq=4.3"} {
		t.Run(choice, func(t *testing.T) {
			w := simulateAndCheck(t, parsePlan(plan+choice))

			assert.Empty(t, w.faults)
			assert.Zero(t, w.totals[overtakes])
		})
	}
}
