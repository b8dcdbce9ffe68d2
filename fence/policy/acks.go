package policy

import (
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// acquireOnDelivery is the word for a lease that the sidecar acquires with a message.
const acquireOnDelivery = "on_delivery"

// ackRule selects acknowledgements by the queue that a message came from.
type ackRule struct {
	at    string
	queue Glob
	// identity is nil if the rule switches the fence off.
	identity *identityTemplate
	// onDelivery makes the sidecar acquire the lease before the worker gets the message. requeue makes it requeue the message
	// if somebody else holds the lease.
	onDelivery, requeue bool
	// alone, keepChannel and unidentified are those of [Decision].
	alone, keepChannel bool
	unidentified       Unidentified
	lostJob            LostJob
	lookAhead          int
	withJob            bool
	// messageLease is nil if messages come without a lease.
	messageLease *messageLeaseTemplate
}

// Unidentified is the treatment of a message that names no identity, under acquire: on_delivery.
type Unidentified uint8

const (
	// Return requeues the message after a while, at the head of its queue.
	Return Unidentified = iota
	// Deliver gives the message to the worker without a lease.
	Deliver
	// DeadLetter rejects the message, so that the broker sends it to the queue's dead-letter exchange.
	DeadLetter
)

// String is the word of the policy file.
func (u Unidentified) String() string { return [...]string{"return", "deliver", "dead_letter"}[u] }

// LostJob says whether a job can still write after it has ended without an acknowledgement.
type LostJob uint8

const (
	// MayRun means that the job may go on and write.
	MayRun LostJob = iota
	// EndsWithChannel means that the job cannot outlive its channel.
	EndsWithChannel
	// NamesLease means that every write of the job names the lease of its delivery.
	NamesLease
)

// Delivery is one message on its way to a worker, as the policy sees it.
type Delivery struct {
	// Queue is the queue that has delivered the message.
	Queue      string
	Exchange   string
	RoutingKey string
	// Header looks up a header of the message; nil means there are none.
	Header func(name string) Value
	// Body is the text that {body.<path>} reads under acquire: on_delivery. Other rules ignore it. It is not kept.
	Body []byte
	// Recorded replaces all sources if it is set.
	Recorded Recorded
}

// FencesAcks reports whether any acknowledgement needs a lease.
func (p *Policy) FencesAcks() bool {
	return p != nil && slices.ContainsFunc(p.rabbit.acks, func(r ackRule) bool { return r.identity != nil })
}

// LostJobsMayRun reports whether any rule expects jobs that write after their end without naming their lease.
func (p *Policy) LostJobsMayRun() bool {
	return p != nil && slices.ContainsFunc(p.rabbit.acks, func(r ackRule) bool { return r.onDelivery && r.lostJob == MayRun })
}

// AnyWithJob reports whether a rule has "retry_and_reply: with_job".
func (p *Policy) AnyWithJob() bool {
	return p != nil && slices.ContainsFunc(p.rabbit.acks, func(r ackRule) bool { return r.withJob })
}

// AnyOnDelivery reports whether the leases of any queue's messages are acquired on delivery.
func (p *Policy) AnyOnDelivery() bool {
	return p != nil && slices.ContainsFunc(p.rabbit.acks, func(r ackRule) bool { return r.onDelivery })
}

// AcksFenced reports whether acknowledgements of a queue need a lease.
func (p *Policy) AcksFenced(queue string) bool { return p.ackRuleOf(queue).identity != nil }

// OnDelivery reports whether the lease of a queue's messages is acquired before a worker
// gets them.
func (p *Policy) OnDelivery(queue string) bool { return p.ackRuleOf(queue).onDelivery }

// ackRuleOf returns the rule for a queue, or a rule that fences nothing.
func (p *Policy) ackRuleOf(queue string) ackRule {
	if p != nil {
		for _, r := range p.rabbit.acks {
			if r.queue.Match(queue) {
				return r
			}
		}
	}
	return ackRule{}
}

// ResolveAck says which lease the acknowledgement of a message needs. It needs none if no rule matches the queue. The error is
// always a [*ResolveError], and the decision is then a denial.
func (p *Policy) ResolveAck(d Delivery) (Decision, error) {
	r := p.ackRuleOf(d.Queue)
	if r.identity == nil {
		return Decision{Verdict: Off, Rule: r.at}, nil
	}
	built, err := p.decide(r.at, r.identity, d.lookup())
	if err != nil {
		return Decision{Rule: r.at, Reason: err.Error(), Requeue: r.requeue, Unidentified: r.unidentified, LookAhead: r.lookAhead}, err
	}
	return Decision{
		Verdict: Fenced, Identity: built.Identity, Rule: r.at, Requeue: r.requeue, Alone: r.alone, KeepChannel: r.keepChannel,
		MessageLease: r.messageLease.read(d.lookup()), NotBefore: d.notBefore(), LostJob: r.lostJob, LookAhead: r.lookAhead,
		WithJob: r.withJob,
	}, nil
}

// lookup reads the sources of an acknowledgement.
func (d Delivery) lookup() lookup {
	if d.Recorded != nil {
		return d.Recorded.lookup
	}
	message := Publish{Exchange: d.Exchange, RoutingKey: d.RoutingKey, Header: d.Header, Body: d.Body}
	rest := message.lookup(d.RoutingKey, &payload{raw: d.Body, message: true})
	return func(s source) (string, error) {
		if s.kind == sourceQueue {
			return d.Queue, nil
		}
		return rest(s)
	}
}

// ackRule reads one rule about acknowledgements.
func (p *parser) ackRule(n *yaml.Node, at string) {
	m := p.object(n, at, "queue", "identity", "fence", "acquire", "on_conflict", "on_loss", "per_target", "unidentified", "lost_job",
		"retry_and_reply", "adopt", "look_ahead")
	if m == nil {
		return
	}
	r := ackRule{at: at}
	var ok bool
	if v := m["queue"]; v == nil {
		p.problem(n, at, "queue is missing")
	} else if r.queue, ok = p.glob(v, at+".queue", matchesQueue); ok && r.queue.raw == "" {
		p.problem(v, at+".queue", "is empty")
		ok = false
	}
	where := ackSide
	if v := m["acquire"]; v != nil && keyword(v.Value) == acquireOnDelivery {
		where = deliverySide
	}
	r.identity = p.identityOrOff(n, m, at, where)
	r.onDelivery = p.acquire(m, at, r.identity, acquireOnDelivery)
	if v := m["on_conflict"]; v != nil {
		switch s, _ := p.word(v, at+".on_conflict"); {
		case s != "hold" && s != "requeue":
			p.problem(v, at+".on_conflict", "must be hold or requeue")
		case !r.onDelivery:
			p.problem(v, at+".on_conflict", "goes with acquire: %s", acquireOnDelivery)
		default:
			r.requeue = s == "requeue"
		}
	}
	r.messageLease = p.messageLease(m["adopt"], at+".adopt", r.onDelivery)
	r.lookAhead = p.lookAhead(m["look_ahead"], at+".look_ahead", r.onDelivery)
	latest := p.policy.version >= 2
	r.keepChannel = p.deliveryChoice(m, at, "on_loss", r.onDelivery, latest, "close", "requeue") == "requeue"
	r.alone = p.deliveryChoice(m, at, "per_target", r.onDelivery, latest, "many", "one") == "one"
	switch p.deliveryChoice(m, at, "unidentified", r.onDelivery, latest, "return", "deliver", "dead_letter") {
	case "deliver":
		r.unidentified = Deliver
	case "dead_letter":
		r.unidentified = DeadLetter
	}
	switch p.deliveryChoice(m, at, "lost_job", r.onDelivery, false, "may_run", "ends_with_channel", "names_lease") {
	case "ends_with_channel":
		r.lostJob = EndsWithChannel
	case "names_lease":
		r.lostJob = NamesLease
	}
	r.withJob = p.deliveryChoice(m, at, "retry_and_reply", r.onDelivery, false, "by_rules", "with_job") == "with_job"
	if !ok {
		return
	}
	for _, earlier := range p.policy.rabbit.acks {
		if earlier.queue.covers(r.queue) {
			p.problem(n, at, "is never reached, %s matches everything it does", earlier.at)
		}
	}
	p.policy.rabbit.acks = append(p.policy.rabbit.acks, r)
}

// deliveryChoice reads a keyword that needs acquire: on_delivery. The default is the second choice if latest is set, and
// otherwise the first.
func (p *parser) deliveryChoice(m map[string]*yaml.Node, at, key string, onDelivery, latest bool, choices ...string) string {
	v := m[key]
	if v == nil {
		if latest {
			return choices[1]
		}
		return choices[0]
	}
	s, ok := p.word(v, at+"."+key)
	switch {
	case !ok:
	case !slices.Contains(choices, s):
		p.problem(v, at+"."+key, "must be %s", strings.Join(choices, " or "))
	case !onDelivery:
		p.problem(v, at+"."+key, "goes with acquire: %s", acquireOnDelivery)
	}
	return s
}

// unprotectedAcks lists the queues whose acknowledgements a rule lets through.
func (p rabbitPolicy) unprotectedAcks() []string {
	var list []string
	for _, r := range p.acks {
		if r.identity == nil {
			list = append(list, fmt.Sprintf("%s: acknowledgements of queue %q: off", r.at, r.queue))
		}
	}
	return list
}
