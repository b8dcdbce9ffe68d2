package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
)

// Erlang snippets for the individual changes that [Ctl] makes. rabbitmqctl has no subcommands for
// queues, exchanges or bindings, and Debian's wrapper silently corrupts patterns passed to
// set_policy. The return values of these functions vary between RabbitMQ versions, so the result is
// verified by reading the broker's state again.
const (
	setPolicyStep = `[Name, Pattern, Keys, Priority, ApplyTo] = %s,
case rabbit_policy:parse_set(VHost, Name, Pattern, Keys, Priority, ApplyTo, Actor) of
  ok -> ok; {error_string, Why} -> throw({refused, Why}) end`

	deletePolicyStep = `[Name] = %s, ok = rabbit_policy:delete(VHost, Name, Actor)`

	// declareQueueStep checks the max-queues limit itself, because RabbitMQ 3 enforces that limit
	// only for queues declared through a channel.
	declareQueueStep = `[Name, Type] = %s,
rabbit_vhost_limit:is_over_queue_limit(VHost) =:= false orelse throw({refused, "the virtual host has reached its max-queues limit"}),
case rabbit_amqqueue:declare(Resource(queue, Name), true, false, [{<<"x-queue-type">>, longstr, Type}], none, Actor) of
  {protocol_error, _, Format, Values} -> throw({refused, io_lib:format(Format, Values)}); _ -> ok end`

	declareExchangeStep = `[Name, Type] = %s,
rabbit_exchange:declare(Resource(exchange, Name), binary_to_atom(Type, utf8), true, false, false, [], Actor)`

	bindStep = `[From, Key, To] = %s,
ok = rabbit_binding:add({binding, Resource(exchange, From), Key, Resource(queue, To), []}, Actor)`
)

// maxStepBytes limits the Erlang code for the changes in one rabbitmqctl call. The whole program is
// passed as a single argument, which Linux limits to 128 KiB.
const maxStepBytes = 48 << 10

// changeStep is the Erlang code for one change to the broker. subject describes the change in error
// messages.
type changeStep struct{ subject, erlang string }

// steps returns the planned changes to queues, exchanges, bindings and policies, in execution
// order. Job queue policies come last, so that a failure never leaves a job queue dead-lettering to
// a missing or unbound exchange.
func (p *plan) steps() (steps []changeStep) {
	add := func(subject, step string, values ...string) {
		steps = append(steps, changeStep{subject, fmt.Sprintf(step, erlangList(values)) + ", Say([[changed, VHost]])"})
	}
	setPolicies := func(ofJobQueues bool) {
		for _, o := range p.added.Policies {
			if isOfJobQueue := o.Keys[exchangeKey] != nil; isOfJobQueue == ofJobQueues {
				add("the policy "+o.Name, setPolicyStep, o.Name, o.Pattern, o.Keys.String(), strconv.Itoa(o.Priority), o.ApplyTo)
			}
		}
	}
	for _, name := range p.removedPolicies {
		add("the removal of the policy "+name, deletePolicyStep, name)
	}
	setPolicies(false)
	for _, q := range p.added.Queues {
		add("the queue "+q.Name, declareQueueStep, q.Name, typeOf(q))
	}
	for _, x := range p.added.Exchanges {
		add("the exchange "+x.Name, declareExchangeStep, x.Name, x.Type)
	}
	for _, b := range p.added.Bindings {
		add("the binding of the queue "+b.Destination, bindStep, b.Source, b.RoutingKey, b.Destination)
	}
	setPolicies(true)
	return steps
}

func (c Ctl) prepare(ctx context.Context, b Broker, w Spec, dryRun bool) (p *plan, err error) {
	users := &Definitions{}
	if len(w.Users) > 0 {
		if users, err = c.readUsers(ctx, b, w.VHost); err != nil {
			return nil, err
		}
	}
	s := c.newSource(w.VHost, nil)
	s.query.validates = true
	for _, queue := range w.JobQueues {
		s.query.queues = append(s.query.queues, queue, DeadQueue(queue))
		s.query.exchanges = append(s.query.exchanges, deadLetterExchange(queue))
	}
	// planAfter runs the given steps and reads the broker's state, then plans the changes that are
	// still missing.
	planAfter := func(steps ...string) (*plan, []row, error) {
		if len(w.JobQueues) == 0 {
			p, err := newPlan(users, w).complete(w)
			return p, nil, err
		}
		defer b.Log.ReportWait("RabbitMQ to respond")()
		rows, err := s.load(ctx, steps...)
		if err != nil {
			return nil, rows, err
		}
		p, err := newPlan(s.current.definitions(*users), w).complete(w)
		return p, rows, err
	}

	if p, _, err = planAfter(); err != nil || dryRun {
		return p, err
	}
	if made, err := c.addUsers(ctx, b, p.added); err != nil {
		return made, err
	}
	users.Users = append(users.Users, p.added.Users...)
	users.Permissions = slices.Concat(p.added.Permissions, users.Permissions)

	rest, err := makeChanges(p.steps(), func(isLast bool, steps ...string) (*plan, []row, error) {
		if isLast {
			return planAfter(steps...)
		}
		defer b.Log.ReportWait("RabbitMQ to respond")()
		rows, err := s.run(ctx, steps...)
		return nil, rows, err
	})
	if err == nil {
		return p, nil
	}
	if rest == nil && ctx.Err() == nil {
		rest, _, _ = planAfter() // if this fails too, only the changes to users are reported
	}
	if rest == nil {
		made := newPlan(p.existing, w)
		made.addUsers(w.Users)
		return made, err
	}
	return p.appliedPart(rest), err
}

// makeChanges runs the steps in as few rabbitmqctl calls as possible, and then verifies that no
// change is missing. On error, rest holds the changes that are still missing, or is nil if they are
// unknown. apply runs one batch of steps. It needs to return a plan only for the last batch, because
// reading the state of many queues is slow.
func makeChanges(steps []changeStep, apply func(isLast bool, steps ...string) (*plan, []row, error)) (rest *plan, err error) {
	for len(steps) > 0 {
		var batch []string
		for size := 0; len(batch) < len(steps) && size < maxStepBytes; size += len(batch[len(batch)-1]) {
			batch = append(batch, steps[len(batch)].erlang)
		}
		var rows []row
		if rest, rows, err = apply(len(batch) == len(steps), batch...); err != nil {
			made := len(slices.DeleteFunc(rows, func(r row) bool { return r.kind != "changed" }))
			if refused, isRefused := errors.AsType[refusedError](err); isRefused && made < len(batch) {
				err = fmt.Errorf("RabbitMQ refused %s: %w", steps[made].subject, refused)
			}
			return nil, err
		}
		steps = steps[len(batch):]
	}
	if rest != nil && len(rest.steps()) > 0 {
		return rest, fmt.Errorf("RabbitMQ did not apply %s; see RabbitMQ's log for the reason", rest.steps()[0].subject)
	}
	return rest, nil
}

// definitions adds the snapshot's policies, queues, exchanges and bindings to d, and returns the
// result. The caller passes a d that contains only users and permissions.
func (s *snapshot) definitions(d Definitions) *Definitions {
	d.Version, d.Policies, d.operatorPolicies = s.policies.version, s.policies.users, s.policies.operators
	for _, q := range s.queues {
		if q != nil {
			d.Queues = append(d.Queues, q.resource)
		}
	}
	for _, x := range s.exchanges {
		if x != nil {
			d.Exchanges = append(d.Exchanges, x.resource)
			d.Bindings = append(d.Bindings, x.bindings...)
		}
	}
	return &d
}
