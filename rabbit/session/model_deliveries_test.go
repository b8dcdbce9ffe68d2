package session

import (
	"encoding/binary"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

// The model's queues. The leases of the messages of one are acquired on delivery.
const (
	leased = "leased"
	plain  = "plain"
)

// isLeased is what the model's policy says about a queue.
func isLeased(queue string) bool { return queue == leased }

// consumer is a consumer of the model's worker.
type consumer struct {
	tag, queue string
	// started is set when the worker does not wait for the answer to its basic.consume any more.
	started bool
	// prefetch is its own at the broker. asked is the one that the worker expects.
	prefetch, asked int
}

// parcel is a delivery of the model's broker, and what has become of it.
type parcel struct {
	n       int
	channel uint16
	tag     uint64
	by      *side
	// consumer is nil for the answer to a basic.get.
	consumer *consumer
	target   int
	// job is set when the sidecar has held it.
	job *job
	// cancelled is set when the sidecar held it at the time of its consumer's basic.cancel.
	cancelled bool
	// workerTag is set when the worker has got it, and done when the worker has acknowledged it.
	workerTag uint64
	done      bool
	// requeued is set when the worker has put it back.
	requeued bool
}

// belongsToWorker reports whether only the worker may put a delivery back.
func (p *parcel) belongsToWorker() bool {
	if p.job == nil {
		return p.consumer == nil || !isLeased(p.consumer.queue)
	}
	return p.job.given && !p.job.lost
}

// job is the record of a held delivery.
type job struct {
	fence.Job
	w       *world
	p       *parcel
	ch      *Channel
	arrival *Arrival
	// told is set when the present wait has reported a busy target, and stopped when it is cancelled.
	told, stopped       bool
	leased, given, lost bool
	// over counts how often the job was ended.
	over int
}

func (j *job) Ref() leaseclient.Ref { return leaseclient.Ref{LeaseID: strconv.Itoa(j.p.n)} }
func (j *job) Yield()               { j.leased = false }
func (j *job) Done()                { j.over++ }

func (j *job) Abandon() {
	if j.w.fault != keepsLeases {
		j.over++
	}
}

func (j *job) HandOut() bool {
	if j.p.cancelled || !j.leased || j.over > 0 {
		j.w.fail("the worker gets delivery %d without a lease, or for a consumer that it has cancelled", j.p.tag)
	}
	for _, o := range j.w.parcels[:j.p.n] {
		if o.job != nil && o.job.ch == j.ch && o.target == j.p.target && (o.consumer == nil) == (j.p.consumer == nil) && o.job.over == 0 && !o.job.given {
			j.w.fail("delivery %d overtakes delivery %d of its target", j.p.tag, o.tag)
		}
	}
	j.given = true
	return true
}

// limits takes a basic.qos as RabbitMQ does.
func (t *taking) limits(q wire.Qos) {
	if q.Global {
		t.shared = int(q.Messages)
	} else {
		t.each, t.shared = int(q.Messages), 0
	}
}

// full reports whether the prefetch keeps the broker from delivering to a consumer.
func (t *taking) full(c *consumer) bool {
	own, all := 0, 0
	for _, p := range t.has {
		if p.consumer == c {
			own++
		}
		if p.consumer != nil {
			all++
		}
	}
	return c.prefetch > 0 && own >= c.prefetch || t.shared > 0 && all >= t.shared
}

// taking is what the worker or the broker knows of the deliveries on a channel.
type taking struct {
	// consumers are those of the worker, and at the broker those that get deliveries. ending are those
	// whose worker waits for the answer to its basic.cancel.
	consumers, ending []*consumer
	// asks is set while the worker waits for the answer to a basic.get, and recovers while it waits
	// for that to a basic.recover.
	asks, recovers bool
	// last is the latest tag. has are the deliveries that the worker can acknowledge, and those that
	// the broker waits for.
	last uint64
	has  []*parcel
	// each and shared are the prefetch for each new consumer and for all together.
	each, shared int
}

// deliveries is the model's part for deliveries.
type deliveries struct {
	// jobs is how many messages the broker still delivers.
	jobs    int
	parcels []*parcel
	// opened are all channels, and awaited the jobs whose leases the sidecar waits for.
	opened  []*Channel
	awaited []*job
	// rule is what the policy says about every job. Somebody else holds target 0 for ever when taken is
	// set.
	rule  policy.Decision
	taken bool
	now   time.Time
}

// resolves is the model's policy.
func (w *world) resolves(v policy.Delivery) (policy.Decision, error) {
	n, _ := strconv.Atoi(v.RoutingKey)
	d := w.rule
	if d.Identity.TargetID = strconv.Itoa(w.parcels[n].target); w.fault == passesHeld {
		d.Identity.TargetID = v.RoutingKey
	}
	return d, nil
}

// addsJob records the job of a held delivery.
func (w *world) addsJob(ch *Channel, a *Arrival) fence.Job {
	p := w.parcelOf(a.frames[0])
	p.job = &job{w: w, p: p, ch: ch, arrival: a}
	return p.job
}

// workerTakes has the worker ask for deliveries or acknowledge some.
func (w *world) workerTakes(id uint16, ch *side) bool {
	says := func(m wire.Method, payload []byte, c *consumer) {
		s := sheet{channel: id, method: m, frame: wire.AppendMethod(nil, id, m, payload), consumer: c}
		w.say("    the worker says %s", s)
		w.toSidecar = append(w.toSidecar, s)
	}
	queue := plain
	if !ch.tx && w.r.IntN(4) > 0 {
		queue = leased
	}
	noWait := byte(w.r.IntN(2))
	switch n := w.r.IntN(10); {
	case n == 9, n == 0 && len(ch.consumers) == 0:
		q := wire.Qos{Messages: uint16(1 + w.r.IntN(2)), Global: w.r.IntN(3) == 0}
		ch.limits(q)
		says(wire.BasicQos, wire.Frame(q.Append(nil, id)).Payload()[4:], nil)
	case n < 3:
		c := &consumer{tag: string(rune('a' + w.r.IntN(2))), queue: queue, started: noWait == 1, asked: ch.each}
		used := func(o *consumer) bool { return o.tag == c.tag }
		if slices.ContainsFunc(ch.consumers, used) || slices.ContainsFunc(ch.ending, used) {
			return true
		}
		ch.consumers = append(ch.consumers, c)
		says(wire.BasicConsume, consumeArgs(queue, c.tag, noWait), c)
	case n == 3 && len(ch.consumers) > 0 && ch.consumers[0].started:
		c := ch.consumers[0]
		ch.consumers = ch.consumers[1:]
		if noWait == 0 {
			ch.ending = append(ch.ending, c)
		}
		says(wire.BasicCancel, append(wire.AppendShort(nil, c.tag), noWait), c)
	case n == 4 && !ch.asks:
		ch.asks = true
		says(wire.BasicGet, append(wire.AppendShort([]byte{0, 0}, queue), 0), nil)
	case n == 5 && !ch.asks && !ch.recovers && w.r.IntN(4) == 0:
		ch.recovers = true
		says(wire.BasicRecover, []byte{1}, nil)
	case n > 4 && len(ch.has) > 0 && !ch.recovers:
		i, multiple := w.r.IntN(len(ch.has)), w.r.IntN(2)
		m := []wire.Method{wire.BasicAck, wire.BasicAck, wire.BasicNack}[w.r.IntN(3)]
		f := wire.Ack{Tag: ch.has[i].workerTag, Multiple: multiple == 1, Requeue: true}.Append(nil, id, m)
		w.say("    the worker says %s", sheet{channel: id, method: m, frame: f})
		w.toSidecar = append(w.toSidecar, sheet{channel: id, method: m, frame: f})
		for _, p := range ch.has[i*(1-multiple) : i+1] {
			p.done, p.requeued = m == wire.BasicAck, m == wire.BasicNack
		}
		ch.has = slices.Delete(ch.has, i*(1-multiple), i+1)
	}
	return true
}

// consumeArgs are the arguments of basic.consume.
func consumeArgs(queue, tag string, noWait byte) []byte {
	return append(wire.AppendShort(wire.AppendShort([]byte{0, 0}, queue), tag), noWait<<3, 0, 0, 0, 0)
}

// workerGets has the worker take a delivery or an answer about deliveries.
func (w *world) workerGets(ch *side, f wire.Frame) {
	if ch == nil || ch.closing {
		return
	}
	m := f.Method()
	switch m {
	case wire.BasicConsumeOK:
		name, _ := wire.ParseName(f.Payload())
		for _, c := range ch.consumers {
			c.started = c.started || c.tag == name
		}
	case wire.BasicCancelOK:
		name, _ := wire.ParseName(f.Payload())
		i := slices.IndexFunc(ch.ending, func(c *consumer) bool { return c.tag == name })
		if i < 0 {
			w.fail("the worker hears of the end of a consumer that it has not asked for")
			return
		}
		ch.ending = slices.Delete(ch.ending, i, i+1)
	case wire.BasicRecoverOK:
		ch.has, ch.recovers = nil, false
	case wire.BasicGetOK, wire.BasicGetEmpty:
		if !ch.asks {
			w.fail("the worker hears an answer to a basic.get that it has not sent")
		}
		ch.asks = false
	default:
	}
	if m == wire.BasicDeliver || m == wire.BasicGetOK {
		p := w.parcelOf(f)
		d, _ := wire.ParseDelivery(m, f.Payload())
		if d.Tag != ch.last+1 || p.workerTag != 0 || strings.HasPrefix(d.Consumer, sparePrefix) {
			w.fail("the worker gets delivery %d as %+v after %d", p.tag, d, ch.last)
		}
		p.workerTag, ch.last, ch.has = d.Tag, d.Tag, append(ch.has, p)
	}
}

// parcelOf returns the parcel that a frame begins. Its number is the routing key.
func (w *world) parcelOf(f wire.Frame) *parcel {
	d, _ := wire.ParseDelivery(f.Method(), f.Payload())
	n, _ := strconv.Atoi(d.RoutingKey)
	return w.parcels[n]
}

// requests takes a request of the worker for deliveries.
func (w *world) requests(ch *Channel, c sheet) {
	r := w.s.Requests(ch, c.frame)
	if c.method == wire.BasicCancel {
		for _, p := range w.parcels {
			p.cancelled = p.cancelled || p.consumer == c.consumer
		}
	}
	if r.Refusal != "" {
		w.fail("a request is refused: %s", r.Refusal)
	}
	w.enqueues(ch, r.Frames, c.consumer)
}

// enqueues puts frames into the queue to the broker.
func (w *world) enqueues(ch *Channel, b []byte, c *consumer) {
	for _, f := range frames(b) {
		w.queue = append(w.queue, queued{Outbound: Outbound{Channel: ch}, sheet: sheet{channel: ch.id, method: f.Method(), frame: f, consumer: c}})
	}
}

// splits takes an acknowledgement of deliveries.
func (w *world) splits(ch *Channel, c sheet) {
	for _, p := range w.s.SplitAck(ch, c.frame) {
		if p.Use != nil {
			if way, err := w.s.Acknowledge(ch.id, &Message{Ack: true}, p.Use, Admitted); way != Sends || p.Use.Unknown {
				w.fail("the worker may not acknowledge what it has: %v", err)
			}
			p.Use.Done()
		}
		if w.fault == acksHeld {
			p.Frames[len(p.Frames)-2] = 1 // multiple
		}
		w.enqueues(ch, p.Frames, nil)
	}
}

// sidecarTakes takes a frame of the broker that a trace does not show.
func (w *world) sidecarTakes(f wire.Frame) {
	d, err := w.s.FromBroker(f)
	if err != nil {
		w.fail("%v", err)
	}
	if d.Pass {
		w.toWorker = append(w.toWorker, f)
	}
	w.advances()
}

// advances carries out what the session decides about held deliveries.
func (w *world) advances() {
	for _, ch := range w.opened {
		m := w.s.Advance(ch)
		for _, b := range m.ToWorker {
			w.tells(frames(b)[0])
		}
		for _, p := range w.parcels {
			j := p.job
			if j == nil || j.ch != ch {
				continue
			}
			if slices.Contains(m.Ask, j.arrival) {
				j.told, j.stopped, w.awaited = false, false, append(w.awaited, j)
			}
			j.stopped = j.stopped || slices.Contains(m.Stop, j.arrival)
			if j.leased && !j.given && j.over == 0 && !w.s.silent(ch) {
				w.fail("delivery %d has a lease and waits", p.tag)
			}
			if c := p.consumer; c != nil && c.asked > 0 && w.inHand(j.arrival.from) > c.asked {
				w.fail("the worker gets more than its prefetch of %d", c.asked)
			}
		}
	}
}

// inHand counts the jobs of a consumer that the worker has with their leases.
func (w *world) inHand(from *source) (n int) {
	for _, p := range w.parcels {
		if j := p.job; j != nil && j.arrival.from == from && j.given && !j.lost && j.over == 0 {
			n++
		}
	}
	return n
}

// sendsOwn sends the sidecar's rejects and credit.
func (w *world) sendsOwn() {
	for _, own := range w.s.ToBroker() {
		for _, f := range frames(own.Bytes) {
			if m := f.Method(); !(w.fault == losesHeld && m == wire.BasicReject || w.fault == givesNoCredit && m == wire.BasicConsume) {
				w.enqueues(own.Channel, f, nil)
			}
		}
	}
}

// errBusy is the answer about a target that somebody else holds.
var errBusy = &leaseclient.Error{Code: leaseclient.CodeConflict}

// handsOut has the pool answer for an awaited job, or lets time pass.
func (w *world) handsOut() bool {
	for _, i := range w.r.Perm(len(w.awaited)) {
		j := w.awaited[i]
		taken := w.taken && j.p.target == 0
		switch {
		case j.stopped && (taken || w.r.IntN(2) == 0):
			w.acquires(j, errBusy)
		case !j.told && (taken || w.r.IntN(3) == 0):
			w.waits(j)
		case taken, w.acts > 0 && w.r.IntN(3) == 0:
			continue
		default:
			w.acquires(j, nil)
		}
		return true
	}
	return w.acts > 0 && w.r.IntN(10) == 0 && w.passes()
}

// passes lets the time of a wait pass, and reports whether anything was held.
func (w *world) passes() bool {
	holds := slices.ContainsFunc(w.opened, (*Channel).Holds)
	w.now = w.now.Add(w.s.rules.Wait)
	w.advances()
	return holds
}

// waits reports that the target of a job is busy.
func (w *world) waits(j *job) {
	j.told = true
	w.s.Waits(j.arrival, errBusy)
	w.advances()
}

// acquires ends the wait for the lease of a job.
func (w *world) acquires(j *job, err error) {
	w.awaited = slices.DeleteFunc(w.awaited, func(o *job) bool { return o == j })
	j.leased = err == nil
	w.s.Answer(j.arrival, err)
	if w.advances(); j.given && w.fault == keepsHeld {
		w.enqueues(j.ch, wire.Ack{Tag: j.p.tag, Requeue: true}.Append(nil, j.ch.id, wire.BasicReject), nil)
	}
}

// losesLease has the sidecar lose the lease of a delivery that the worker has.
func (w *world) losesLease() bool {
	if len(w.parcels) == 0 || w.acts == 0 || w.r.IntN(15) > 0 {
		return false
	}
	j := w.parcels[w.r.IntN(len(w.parcels))].job
	if j == nil || !j.given {
		return false
	}
	w.loseLease(j)
	return true
}

// loseLease tells the session that the lease of a job is lost.
func (w *world) loseLease(j *job) {
	w.say("lease> %d lost", j.p.tag)
	j.lost = true
	for _, loss := range w.s.LeaseLost(j.Ref(), false) {
		if ch := w.s.Channel(loss.ID); loss.Closes && w.s.Refuse(ch) {
			w.refuses(ch)
		}
	}
	w.releases()
}

// brokerTakes has the broker act on a request for deliveries or on an acknowledgement.
func (w *world) brokerTakes(ch *side, f sheet) {
	answer := func(m wire.Method, payload []byte) { w.speaks(wire.AppendMethod(nil, f.channel, m, payload)) }
	p := f.frame.Payload()
	switch f.method {
	case wire.BasicQos:
		q, _ := wire.ParseQos(p)
		ch.limits(q)
		answer(wire.BasicQosOK, nil)
	case wire.BasicConsume:
		c, _ := wire.ParseConsume(p)
		if f.consumer == nil {
			f.consumer = &consumer{tag: c.Tag, queue: c.Queue}
		}
		f.consumer.prefetch, ch.consumers = ch.each, append(ch.consumers, f.consumer)
		if !c.NoWait {
			answer(wire.BasicConsumeOK, wire.AppendShort(nil, f.consumer.tag))
		}
	case wire.BasicCancel:
		tag, _ := wire.ParseName(p)
		ch.consumers = slices.DeleteFunc(ch.consumers, func(c *consumer) bool { return c.tag == tag })
		if p[len(p)-1] == 0 {
			answer(wire.BasicCancelOK, wire.AppendShort(nil, f.consumer.tag))
		}
	case wire.BasicGet:
		if w.jobs == 0 {
			answer(wire.BasicGetEmpty, []byte{0})
			return
		}
		w.delivers(f.channel, ch, nil)
	case wire.BasicRecover:
		ch.has = nil
		answer(wire.BasicRecoverOK, nil)
	case wire.BasicAck, wire.BasicNack, wire.BasicReject:
		a, _ := wire.ParseAcknowledgement(f.method, p)
		i := slices.IndexFunc(ch.has, func(p *parcel) bool { return p.tag == a.Tag })
		if i < 0 {
			w.fail("406: unknown delivery tag %d on channel %d", a.Tag, f.channel)
			return
		}
		first := i
		if a.Multiple {
			first = 0
		}
		for _, p := range ch.has[first : i+1] {
			if f.method == wire.BasicAck && !p.done {
				w.fail("delivery %d on channel %d is acknowledged, and not by the worker", p.tag, f.channel)
			}
			if f.method != wire.BasicAck && p.belongsToWorker() && !p.requeued {
				w.fail("delivery %d on channel %d goes back, and is the worker's", p.tag, f.channel)
			}
		}
		ch.has = slices.Delete(ch.has, first, i+1)
	default:
	}
}

// brokerDelivers has the broker deliver a message to a consumer.
func (w *world) brokerDelivers() bool {
	for _, id := range []uint16{1, 2, 3} {
		ch := w.broker[id]
		if w.jobs == 0 || ch == nil || ch.closing || len(ch.consumers) == 0 || w.acts > 0 && w.r.IntN(3) == 0 {
			continue
		}
		if open := slices.DeleteFunc(slices.Clone(ch.consumers), ch.full); len(open) > 0 {
			w.delivers(id, ch, open[w.r.IntN(len(open))])
			return true
		}
	}
	return false
}

// delivers sends a message; c is nil for the answer to a basic.get.
func (w *world) delivers(id uint16, ch *side, c *consumer) {
	w.jobs--
	ch.last++
	p := &parcel{n: len(w.parcels), channel: id, tag: ch.last, by: ch, consumer: c, target: w.r.IntN(3)}
	w.parcels, ch.has = append(w.parcels, p), append(ch.has, p)
	m, payload := wire.BasicGetOK, []byte(nil)
	if c != nil {
		m, payload = wire.BasicDeliver, wire.AppendShort(nil, c.tag)
	}
	payload = append(binary.BigEndian.AppendUint64(payload, p.tag), 0)
	payload = wire.AppendShort(wire.AppendShort(payload, ""), strconv.Itoa(p.n))
	if c == nil {
		payload = append(payload, 0, 0, 0, 0)
	}
	w.speaks(wire.AppendMethod(nil, id, m, payload))
	w.speaks(wire.Header{BodySize: 1, Properties: []byte{0, 0}}.Append(nil, id))
	w.speaks(wire.AppendFrame(nil, wire.FrameBody, id, []byte{'x'}))
}

// restsOfDeliveries looks at the deliveries when nothing is under way any more.
func (w *world) restsOfDeliveries() {
	if w.err != nil || w.cut || w.gone || w.left || w.leaves {
		return
	}
	for id, worker := range w.worker {
		if worker.closing {
			continue
		}
		if worker.asks {
			w.fail("the worker waits for the answer to a basic.get on channel %d", id)
		}
		// A worker that has a message may be why others wait.
		idle, broker := len(worker.has) == 0, w.broker[id]
		for _, p := range broker.has {
			waits := p.job != nil && p.job.over == 0 && (p.consumer == nil || w.taken && p.target == 0)
			if p.done || p.requeued || idle && !waits {
				w.fail("delivery %d on channel %d stays unacknowledged", p.tag, id)
			}
		}
		if idle && len(worker.consumers) > 0 && w.jobs > 0 {
			w.fail("the worker is idle on channel %d, and the broker has jobs", id)
		}
		if len(worker.consumers) == 0 && len(broker.consumers) > 0 {
			w.fail("a spare consumer outlives the worker's on channel %d", id)
		}
	}
}

// restsOfLeases looks at the jobs when the session has ended.
func (w *world) restsOfLeases() {
	for _, p := range w.parcels {
		if p.job != nil && p.job.over != 1 {
			w.fail("the job of delivery %d was ended %d times", p.tag, p.job.over)
		}
	}
	if n := w.s.HeldBytes(); n != 0 {
		w.fail("%d bytes are held for nobody", n)
	}
}
