package dispatch

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

// randomLoop plays random events of the worker, the broker, the leases and the clock.
type randomLoop struct {
	*testLoop
	*rand.Rand
	// targets has the first letters of the messages' names, and names the messages so far.
	targets string
	names   []string
	// consumers has the tags of the running consumers, and cancelled those that wait for a cancel-ok.
	consumers, cancelled []string
	// One in so many messages is unusual in each way.
	unusual int
	stream  bool
	// events has each kind of event several times, by its weight.
	events []func()
}

func pick[T any](o *randomLoop, all ...T) T { return all[o.IntN(len(all))] }

func (o *randomLoop) oneIn(n int) bool { return o.IntN(n) == 0 }

func newRandomLoop(t *testing.T, seed uint64) *randomLoop {
	o := &randomLoop{testLoop: newTestLoop(t), Rand: rand.New(rand.NewPCG(seed, 1))}
	o.targets = pick(o, "a", "abc", "abcd?-", "abcdefghijklmnopqrstuvwxyz")
	o.unusual, o.stream = pick(o, 3, 10, 100), o.oneIn(8)
	o.reload()
	o.request(wire.Qos{Messages: pick[uint16](o, 0, 1, 2, 3, 5, 100), Global: o.oneIn(3)}.Append(nil, 1))
	for range 1 + o.IntN(3) {
		o.startConsumer()
	}
	for _, frequent := range []func(){o.deliverAny, o.endWait, o.reportBusy, o.acknowledge, o.passTime} {
		o.events = append(o.events, slices.Repeat([]func(){frequent}, 3+o.IntN(20))...)
	}
	for _, rare := range []func(){o.reload, o.replaceConsumer, o.poll, o.moveAny, o.moveAny, o.disruptJob} {
		o.events = append(o.events, slices.Repeat([]func(){rare}, o.IntN(3))...)
	}
	return o
}

func (o *randomLoop) step() { pick(o, o.events...)() }

func (o *randomLoop) reload() {
	o.rule = policy.Decision{OnePerKey: !o.oneIn(4), Requeue: o.oneIn(3), KeepChannel: true, LookAhead: pick(o, 0, 3, 100), LookPast: pick(o, 0, 1000)}
	o.rule.Unidentified = pick(o, o.rule.Unidentified, policy.Deliver, policy.DeadLetter)
}

func (o *randomLoop) startConsumer() {
	tag := fmt.Sprint("c", o.Uint32())
	o.consume(pick(o, "jobs", "jobs", "more"), tag)
	o.consumers = append(o.consumers, tag)
}

func (o *randomLoop) replaceConsumer() {
	switch {
	case len(o.cancelled) > 0:
		o.broker(named(wire.BasicCancelOK, popFront(&o.cancelled)))
	case len(o.consumers) > 1:
		o.cancelled = append(o.cancelled, popFront(&o.consumers))
		o.request(cancel(o.cancelled[0]))
	case o.oneIn(4):
		o.request(method(wire.BasicRecover, 1))
		o.broker(method(wire.BasicRecoverOK))
	default:
		o.startConsumer()
	}
}

func (o *randomLoop) poll() { o.get("jobs") }

func (o *randomLoop) deliverAny() {
	m := message{name: fmt.Sprintf("%c%d", pick(o, []byte(o.targets)...), len(o.names))}
	m.consumer = pick(o, slices.Concat(o.consumers, o.cancelled)...)
	m.get = len(Of(o.ch).consumers.getting) > 0 && o.oneIn(2)
	switch {
	case m.get && o.oneIn(4):
		o.broker(method(wire.BasicGetEmpty, 0))
		return
	case o.stream && !o.oneIn(30):
		m.headers = offset()
	case o.oneIn(o.unusual):
		m.redelivered, m.headers = true, deliveryCount(pick(o, 0, 0, 0, 1, 2, 3, 7))
	}
	if o.spare != "" && o.oneIn(2) {
		m.consumer, o.spare = o.spare, ""
	}
	if o.oneIn(o.unusual) {
		m.priority = pick[uint8](o, 1, 2)
	}
	if o.oneIn(2 * o.unusual) {
		o.due[m.name] = o.now.Add(time.Second)
	}
	o.names = append(o.names, m.name)
	o.deliverMessage(m)
}

func (o *randomLoop) conflict() error {
	stopped, served := errors.Join(jobs.ErrBlockedByStaleAttempt, jobs.ErrKeyStalled), errors.Join(jobs.ErrBlockedByStaleAttempt, jobs.ErrNeedsOtherReplica)
	cause := pick(o, nil, nil, nil, fence.ErrBusy, jobs.ErrBlockedByStaleAttempt, jobs.ErrNeedsOtherReplica, stopped, served, leaseclient.ErrJobMissing)
	return &leaseclient.Error{Code: leaseclient.CodeConflict, Err: cause}
}

func (o *randomLoop) anyAwaited() string { return pick(o, slices.Sorted(maps.Keys(o.awaited))...) }

func (o *randomLoop) endWait() {
	switch {
	case len(o.awaited) == 0:
	case o.oneIn(4):
		o.answer(o.anyAwaited(), o.conflict())
	case o.oneIn(8):
		o.answer(o.anyAwaited(), &leaseclient.Error{Code: pick(o, leaseclient.CodeUnavailable, leaseclient.CodeAccessDenied)})
	default:
		o.grant(o.anyAwaited())
	}
}

func (o *randomLoop) reportBusy() {
	if len(o.awaited) > 0 {
		o.RecordBusy(o.awaited[o.anyAwaited()], o.conflict())
		o.advance()
	}
}

func (o *randomLoop) acknowledge() {
	if spans := Of(o.ch).unacked.spans; len(spans) > 0 {
		d := pick(o, spans...)
		if d.Job != nil && o.oneIn(o.unusual) {
			d.Job.MarkForRetry(jobs.AckRefused)
		}
		o.sendAnswer(pick(o, ack, ack, ack, ackUpTo, requeue, requeueUpTo)(d.tag))
	}
}

func (o *randomLoop) passTime() {
	if o.oneIn(10) {
		o.pass(pick(o, ruleWait/2, ruleWait, maxWait/2))
	} else {
		o.pass(pick(o, time.Millisecond, retryPause/2, retryPause, minHoldTime))
	}
}

// recentJob returns one of the latest jobs, or nil.
func (o *randomLoop) recentJob() *job {
	if len(o.names) == 0 {
		return nil
	}
	return o.jobs[pick(o, o.names[max(0, len(o.names)-8):]...)]
}

func (o *randomLoop) moveAny() {
	for range 4 {
		if j := o.recentJob(); j != nil && j.arrival.redelivered {
			j.fresh = j.fresh || o.oneIn(2)
			o.move(j.name, j.place.Add(-pick(o, 0, time.Second, time.Hour)))
		}
	}
}

func (o *randomLoop) disruptJob() {
	switch j := o.recentJob(); {
	case j == nil:
	case o.oneIn(2):
		j.blockedByStale = !j.blockedByStale
	default:
		o.LeaseLost(j.ref, false)
		o.advance()
	}
}
