package queuesim

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/rabbit/wire"
)

// The simulation also runs on the source of releases that don't republish, so it has its own names.
const (
	republishPrefix             = "fencerider.republish."
	exchangeDeclare wire.Method = 40<<16 | 10
	queueBind       wire.Method = 50<<16 | 20
	// defaultLimit is the default delivery limit of RabbitMQ 4.
	defaultLimit = 20
	// A sidecar republishes a waiting job from the count republishAt on, up to mostCopies times.
	republishAt, mostCopies = 15, 10
)

// onPublish routes a message. A republish exchange leads to the queue in its name.
func (b *broker) onPublish(p wire.Publish, properties *wire.Properties, content []byte) {
	queue, isCopy := strings.CutPrefix(p.Exchange, republishPrefix)
	if !isCopy {
		b.publish(p.RoutingKey, content)
		return
	}
	m := &message{exchange: p.Exchange, body: content}
	properties.Headers(func(f wire.Field) {
		if f.Key != headerJob {
			m.headers = append(m.headers, f.Raw...)
			return
		}
		meant := parseBody(content)
		number, _ := f.Integer()
		meant.Job = int(number)
		m.body, m.disguise = meant.bytes(), content
	})
	b.enqueue(queue, m)
}

// recordBacklog marks the deliveries that a sidecar may not republish, because it has found ready
// messages in their queue. Only a sidecar's own connections have a third channel.
func (b *broker) recordBacklog(asker *connection, q *queue) {
	if asker.channels[3] == nil || q.ready() == 0 {
		return
	}
	for c := range b.connections {
		for _, ch := range c.channels {
			for _, d := range ch.unacked {
				d.hasBacklog = d.hasBacklog || c.client == asker.client && d.message.queue == q && !ch.hasDeclared
			}
		}
	}
}

// onCopy records a republished job. That counts as a return, and resets the delivery count.
func (w *world) onCopy(j *job, m *message) {
	w.logf("broker: %s is republished", j)
	if i := slices.IndexFunc(j.messages, func(o *message) bool { return o.out != nil && !o.replaced }); i >= 0 {
		j.messages[i].replaced = true
	} else {
		j.arrivals++ // the original has lost its channel, so the job is in the queue twice
	}
	j.messages, j.counted, j.cameBack, j.returned = append(j.messages, m), 0, j.cameBack+1, time.Now()
	j.copies++
	j.ranNearLimit = false
	w.totals[returns]++
	clear(j.returns)
}

// whyNotCopied returns the reason why a sidecar couldn't republish a job in place of a return.
func whyNotCopied(j *job, m *message, cause *exemption) *exemption {
	switch {
	case cause == channelEnds, cause == crossesCancel:
		return cause
	case cause == workerReturns, j.ranNearLimit:
		return workerReturns
	case m.out.hasBacklog:
		return copyWouldBeLate
	}
	return copiedTooOften.when(j.copies >= mostCopies)
}

func TestWaitingJobOutlivesTheDefaultDeliveryLimit(t *testing.T) {
	const scheduled = "holder=long backlog=1 patience=300ms pause=1s "
	for name, text := range map[string]string{
		"a scheduled worker":        scheduled + "ends=sidecar",
		"a worker that recovers":    scheduled + "ends=nothing leftovers=recover",
		"a scheduled batch":         "backlog=24 prefetch=30 jobsPerLife=1 patience=2s cancels=before-work ends=sidecar",
		"a single active consumer":  "backlog=24 prefetch=30 jobsPerLife=1 patience=2s cancels=before-work ends=sidecar queue=single",
		"several windows of copies": scheduled + "backlog=200 prefetch=200 jobTime=10ms ends=sidecar earlierReturns=20 later=settles",
		"a declared backlog":        scheduled + "backlog=30 ends=sidecar beside=own-declare earlierReturns=15",
	} {
		t.Run(name, func(t *testing.T) {
			w := simulateAndCheck(t, parsePlan(text))

			assert.Empty(t, w.faults)
			assert.Empty(t, w.losses)
			assert.True(t, slices.ContainsFunc(w.jobs, func(j *job) bool { return j.copies > 0 }), "no job is republished")
			if w.plan["beside"] != "own-declare" {
				assert.Zero(t, w.totals[overtakes])
			}
		})
	}
}

func TestLongWaitEndsInACopy(t *testing.T) {
	w := simulateAndCheck(t, parsePlan("holder=quarter backlog=2 prefetch=3 earlierReturns=20"))

	assert.Empty(t, w.faults)
	assert.Empty(t, w.losses)
	assert.Equal(t, 1, w.jobs[0].copies)
}
