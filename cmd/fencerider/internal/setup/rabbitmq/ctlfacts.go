package rabbitmq

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// upstreamFun is Erlang code that defines the function Upstream. Given a list of queues, Upstream
// returns the names of all exchanges that are bound to them, directly or through other exchanges,
// except the default exchange.
const upstreamFun = `Walk = fun Visit([], Seen) -> Seen;
  Visit([Target | Rest], Seen) ->
    New = lists:usort([element(2, B) || B <- rabbit_binding:list_for_destination(Target)]) -- Seen,
    Visit(New ++ Rest, New ++ Seen) end,
Upstream = fun(Ends) -> [element(4, X) || X <- Walk([Resource(queue, N) || N <- Ends], [])] -- [<<>>] end,
`

// factsStep is Erlang code that prints the RabbitMQ version, the policies, and the queues and
// exchanges requested by a [query]. Regular rabbitmqctl subcommands aren't used because each takes
// about a second to start, and RabbitMQ 3.10 reports outdated lengths for quorum queues.
//
// To save later calls, the step prefetches data for each queue in Followed: the dead-letter
// exchanges named in the queue's arguments and policies, and up to 100 queues named in their
// bindings. If ReadsUpstream is true, it also prints the exchanges that route to the queues in
// Named.
const factsStep = upstreamFun + `{Named, Counted, Followed, NamedExchanges, Validates, ReadsUpstream} = {%s, %s, %s, %s, %t, %t},
Lookup = fun(Name) -> [Q || {ok, Q} <- [rabbit_amqqueue:lookup(Resource(queue, Name))]] end,
Policies = [{user, P} || P <- rabbit_policy:list(VHost)] ++ [{operator, P} || P <- rabbit_policy:list_op(VHost)],
Matches = fun(Name, P) -> re:run(Name, Get(pattern, P)) =/= nomatch end,
Given = fun(Key) -> [V || Name <- Followed, Q <- Lookup(Name), {K, V} <-
  [{A, B} || {<<"x-", A/binary>>, _, B} <- amqqueue:get_arguments(Q)] ++
  [Pair || {_, P} <- Policies, Matches(Name, P), Pair <- Get(definition, P)], K =:= Key, is_binary(V)] end,
Wanted = lists:usort(NamedExchanges ++ Given(<<"dead-letter-exchange">>)) -- [<<>>],
Exchanges = lists:usort(Wanted ++ Upstream([Name || ReadsUpstream, Name <- Named])),
Bindings = [[binding, X, To, Type, Key] || X <- Exchanges,
  {binding, _, Key, {resource, _, Type, To}, _} <- rabbit_binding:list_for_source(Resource(exchange, X))],
Nearby = Given(<<"dead-letter-routing-key">>) ++
  [Name || Followed =/= [], [_, X, To, queue, Key] <- Bindings, lists:member(X, Wanted), Name <- [To, Key]],
Queues = lists:usort(Named ++ Counted ++ lists:sublist(Nearby, 100)),
%% Some policy keys, such as ha-params, are valid only in combination, so Refused also tries each key
%% together with the other keys that share its validator.
Validators = [{atom_to_binary(N, utf8), M} || {N, M} <- rabbit_registry:lookup_all(policy_validator)],
Accepts = fun(Keys) -> lists:usort(lists:flatten([rabbit_policy:validate(VHost, <<"policy">>, <<"trial">>,
  [{<<"pattern">>, <<"a">>}, {<<"priority">>, 0}, {<<"apply-to">>, <<"queues">>}, {<<"definition">>, Keys}],
  Actor)])) =:= [ok] end,
Refused = fun(Keys) -> [K || {K, V} <- Keys, not Accepts([{K, V}]),
  not Accepts([Pair || {Other, _} = Pair <- Keys, Get(Other, Validators) =:= Get(K, Validators)])] end,
PolicyRows = fun({Class, P}) ->
  {Keys, Matched} = {Get(definition, P), [Name || Name <- Queues, Matches(Name, P)]},
  [[policy, Class, Get(name, P), Get(pattern, P), Get('apply-to', P), Get(priority, P),
    iolist_to_binary(rabbit_json:encode(maps:from_list(Keys)))]] ++
  [[matches, Name] || Name <- Matched] ++
  [[suits, Name, rabbit_queue_type:is_policy_applicable(Q, Keys)] || Name <- Matched, Q <- Lookup(Name)] ++
  [[refuses, K] || Validates, Class =:= user, Matched =/= [], K <- Refused(Keys)]
end,
%% Try each way of reading a queue's state and ignore failures. Each queue type supports only some of
%% these calls, and all of them fail if the queue's node is down.
StateRows = fun(Name, Q) -> [R || Read <- [
  fun() -> {ok, Ready, _} = rabbit_amqqueue:stat(Q), [ready, Name, Ready] end,
  fun() -> rabbit_classic_queue = amqqueue:get_type(Q), [state, Name | [V || {_, V} <-
    rabbit_amqqueue:info(Q, [messages_ready, messages_unacknowledged, message_bytes_ready])]] end,
  fun() -> rabbit_quorum_queue = amqqueue:get_type(Q),
    {ok, {_, State}, _} = ra:leader_query(amqqueue:get_pid(Q), {rabbit_fifo, overview, []}),
    [state, Name | [maps:get(K, State) || K <- [num_ready_messages, num_checked_out, enqueue_message_bytes]]] end,
  fun() -> [consumers, Name | [element(6, C) || C <- rabbit_amqqueue:consumers(Q)]] end],
  R <- [catch Read()], is_list(R)] end,
Say([[version, list_to_binary(rabbit_misc:version())]] ++
  [[askedqueue, Name] || Name <- Queues] ++
  [[queue, Name, amqqueue:get_type(Q), amqqueue:is_auto_delete(Q)] || Name <- Queues, Q <- Lookup(Name)] ++
  [[argument, Name, K, is_binary(V), V] || Name <- Queues, Q <- Lookup(Name), {K, _, V} <- amqqueue:get_arguments(Q)] ++
  [R || Name <- Counted, Q <- Lookup(Name), R <- StateRows(Name, Q)] ++
  [[askedexchange, Name] || Name <- Exchanges] ++
  %% Elements 3 to 6 of an exchange record are type, durable, auto_delete and internal.
  [[exchange, Name, atom_to_binary(element(3, X), utf8), element(4, X), element(5, X), element(6, X)] ||
    Name <- Exchanges, {ok, X} <- [rabbit_exchange:lookup(Resource(exchange, Name))]] ++
  Bindings ++ lists:flatmap(PolicyRows, Policies))`

// query specifies which queues and exchanges [factsStep] reads from the broker.
type query struct {
	// queues lists the queues whose type and arguments are read. For the queues in counted, the
	// message counts and consumers are read as well.
	queues, counted []string
	// followed lists the queues whose dead-letter exchanges should be prefetched.
	followed  []string
	exchanges []string
	// validates is set if the broker should check the policies that match the queues, and report
	// each key that it would refuse in a new policy.
	validates bool
	// readsUpstream is set if the snapshot should also include every exchange that routes to one of
	// the queues in the queues field.
	readsUpstream bool
}

func (q query) step() string {
	program := lineBreakAndComments.ReplaceAllString(factsStep, " ") // Sprintf would unescape the %% of Erlang comments
	return fmt.Sprintf(program, erlangList(q.queues), erlangList(q.counted), erlangList(q.followed), erlangList(q.exchanges),
		q.validates, q.readsUpstream)
}

// snapshot is the broker state that [factsStep] printed. In its maps, a nil entry means that the
// queue or exchange doesn't exist, and a missing entry means that it wasn't requested.
type snapshot struct {
	queues    map[string]*Queue
	exchanges map[string]*exchange
	policies  Policies
}

// queueTypes maps the Erlang module that implements a queue type to the name of that type.
var queueTypes = map[string]string{
	"rabbit_classic_queue": "classic", "rabbit_quorum_queue": "quorum", "rabbit_stream_queue": "stream",
}

// parseSnapshot builds a snapshot from the rows that [factsStep] printed. It ignores rows from
// other steps.
func parseSnapshot(vhost string, rows []row) (snapshot, error) {
	s := snapshot{queues: map[string]*Queue{}, exchanges: map[string]*exchange{}}
	last := &policy{} // "matches", "suits" and "refuses" rows refer to the preceding policy
	for _, r := range rows {
		name := r.field(0)
		switch r.kind {
		case "version":
			s.policies.version = name
		case "askedqueue":
			s.queues[name] = nil
		case "askedexchange":
			s.exchanges[name] = nil
		case "queue":
			queueType, isKnown := queueTypes[r.field(1)]
			if !isKnown {
				queueType = r.field(1)
			}
			s.queues[name] = &Queue{resource: resource{
				VHost: vhost, Name: name, Type: queueType, AutoDelete: r.field(2) == "true", Arguments: table{},
			}}
		case "exchange":
			s.exchanges[name] = &exchange{Internal: r.field(4) == "true", resource: resource{
				VHost: vhost, Name: name, Type: r.field(1), Durable: r.field(2) == "true", AutoDelete: r.field(3) == "true",
			}}
		case "binding":
			if x := s.exchanges[name]; x != nil {
				x.bindings = append(x.bindings, Binding{
					VHost: vhost, Source: name, Destination: r.field(1), DestinationType: r.field(2), RoutingKey: r.field(3),
				})
			}
		case "policy":
			var err error
			if last, err = s.addPolicy(vhost, r); err != nil {
				return s, err
			}
		case "matches", "suits", "refuses":
			last.brokerMatches.add(r)
		default:
			if q := s.queues[name]; q != nil {
				q.add(r)
			}
		}
	}
	return s, nil
}

// addPolicy parses a policy row and appends the policy to the snapshot. The returned pointer is
// valid only until the next call.
func (s *snapshot) addPolicy(vhost string, r row) (*policy, error) {
	o := policy{VHost: vhost, Name: r.field(1), Pattern: r.field(2), ApplyTo: r.field(3), brokerMatches: brokerMatches{evaluated: s.queues}}
	priority, err := strconv.ParseFloat(r.field(4), 64)
	if err != nil || json.Unmarshal([]byte(r.field(5)), &o.Keys) != nil {
		return nil, fmt.Errorf("rabbitmqctl eval printed the policy %s in an unrecognized format. %s", o.Name, managementHint)
	}
	o.Priority = int(priority)
	list := &s.policies.users
	if r.field(0) == "operator" {
		list = &s.policies.operators
	}
	*list = append(*list, o)
	return &(*list)[len(*list)-1], nil
}

// brokerMatches holds the results of having RabbitMQ itself evaluate a policy. It is empty with the
// management API backend.
type brokerMatches struct {
	// evaluated contains the queues whose names the broker tested against the policy's pattern, and
	// matched lists the names that matched.
	evaluated map[string]*Queue
	matched   []string
	// applicable records, for each existing queue that matched, whether the queue's type supports
	// every key in the policy.
	applicable map[string]bool
	// refusedKeys lists the policy's keys that the broker would refuse in a new policy.
	refusedKeys []string
}

func (v *brokerMatches) add(r row) {
	switch r.kind {
	case "matches":
		v.matched = append(v.matched, r.field(0))
	case "refuses":
		v.refusedKeys = append(v.refusedKeys, r.field(0))
	case "suits":
		if v.applicable == nil {
			v.applicable = map[string]bool{}
		}
		v.applicable[r.field(0)] = r.field(1) == "true"
	}
}

// add updates the queue from a row that describes one of its arguments, its message counts or its
// consumers.
func (q *Queue) add(r row) {
	switch r.kind {
	case "argument":
		value := json.RawMessage(r.field(3))
		if isText := r.field(2) == "true"; isText || !json.Valid(value) {
			value, _ = json.Marshal(r.field(3)) // can't fail for a string
		}
		q.Arguments[r.field(1)] = value
	case "ready":
		q.ready = r.field(1)
	case "state":
		// Overwrite the count from the "ready" row, which is wrongly zero if a quorum queue's
		// leader responds slowly.
		q.ready, q.unacknowledged = r.field(1), r.field(2)
		q.Messages, q.Bytes = json.RawMessage(r.field(1)), json.RawMessage(r.field(3))
	case "consumers":
		q.Consumers = []consumer{}
		for _, status := range r.fields[1:] {
			q.Consumers = append(q.Consumers, consumer{Status: status})
		}
	}
}

// ctlSource implements [source] with rabbitmqctl. When asked for something that isn't in its cached
// snapshot, it extends its query and reloads the whole snapshot.
type ctlSource struct {
	ctl   Ctl
	vhost string
	query query
	// jobQueues lists the job queues. Their message counts are never requested, because a busy
	// queue can be slow to respond.
	jobQueues []string
	current   *snapshot
}

// Facts returns a read-only view of a virtual host. On first use, the view loads the given queue
// pairs and their dead-letter exchanges in a single rabbitmqctl call.
func (c Ctl) Facts(vhost string, routes ...QueuePair) *Facts {
	return &Facts{vhost: vhost, source: c.newSource(vhost, routes)}
}

// ExpectResend makes the first rabbitmqctl call also read the exchanges that route to the job
// queues, which saves a resend a second call. Other commands shouldn't call it, because reading
// 100,000 bindings takes half a minute. It has no effect with the management API.
func (f *Facts) ExpectResend() {
	if s, isCtl := f.source.(*ctlSource); isCtl {
		s.includeUpstream()
	}
}

// includeUpstream adds the exchanges that route to the job queues to the query, and discards a
// snapshot that lacks them.
func (s *ctlSource) includeUpstream() {
	if !s.query.readsUpstream {
		s.query.readsUpstream, s.current = true, nil
	}
}

func (c Ctl) newSource(vhost string, routes []QueuePair) *ctlSource {
	s := &ctlSource{ctl: c, vhost: vhost}
	s.include(routes)
	return s
}

func appendMissing(names []string, name string) []string {
	if slices.Contains(names, name) {
		return names
	}
	return append(names, name)
}

// include adds the queue pairs to the query, so that the next load reads them.
func (s *ctlSource) include(routes []QueuePair) {
	for _, r := range routes {
		s.jobQueues = appendMissing(s.jobQueues, r.Queue)
		s.query.queues = appendMissing(s.query.queues, r.Queue)
		s.query.counted = appendMissing(s.query.counted, r.dead())
		if r.Dead == "" {
			s.query.followed = appendMissing(s.query.followed, r.Queue)
		}
	}
}

// run runs Erlang steps in a single rabbitmqctl call, and discards the cached snapshot.
func (s *ctlSource) run(ctx context.Context, steps ...string) (rows []row, err error) {
	s.current = nil
	err = withReplyTimeout(ctx, func(ctx context.Context) (err error) {
		rows, err = s.ctl.call(ctx, s.vhost, steps...)
		return err
	})
	return rows, err
}

// load runs the given Erlang steps and then takes a new snapshot. It returns all the rows that were
// printed. It makes a single rabbitmqctl call unless the program would be large, so a query that
// fits in a dry run also fits when there are steps to run.
func (s *ctlSource) load(ctx context.Context, steps ...string) (rows []row, err error) {
	read := s.query.step()
	if len(steps) > 0 && len(strings.Join(steps, ""))+len(read) > maxArgument/2 {
		if rows, err = s.run(ctx, steps...); err != nil {
			return rows, err
		}
		steps = nil
	}
	more, err := s.run(ctx, append(steps, read)...)
	if rows = append(rows, more...); err != nil {
		return rows, err
	}
	loaded, err := parseSnapshot(s.vhost, rows)
	if err == nil {
		s.current = &loaded
	}
	return rows, err
}

// loadUnless loads a new snapshot unless one is cached and hasAnswer returns true for it.
func (s *ctlSource) loadUnless(ctx context.Context, hasAnswer func(*snapshot) bool) error {
	if s.current != nil && hasAnswer(s.current) {
		return nil
	}
	_, err := s.load(ctx)
	return err
}

func (s *ctlSource) queue(ctx context.Context, name string, need detail) (Queue, error) {
	isStale := need == currentState
	if need == declaration || slices.Contains(s.jobQueues, name) {
		s.query.queues = appendMissing(s.query.queues, name)
	} else if !slices.Contains(s.query.counted, name) {
		s.query.counted, isStale = append(s.query.counted, name), true
	}
	err := s.loadUnless(ctx, func(known *snapshot) bool {
		_, isRead := known.queues[name]
		return isRead && !isStale
	})
	switch {
	case err != nil:
		return Queue{}, err
	case s.current.queues[name] == nil:
		return Queue{}, missingQueue(s.vhost, name)
	}
	return *s.current.queues[name], nil
}

func (s *ctlSource) exchange(ctx context.Context, name string) (exchange, error) {
	s.query.exchanges = appendMissing(s.query.exchanges, name)
	err := s.loadUnless(ctx, func(known *snapshot) bool {
		_, isRead := known.exchanges[name]
		return isRead
	})
	switch {
	case err != nil:
		return exchange{}, err
	case s.current.exchanges[name] == nil:
		return exchange{}, errNotFound
	}
	return *s.current.exchanges[name], nil
}

func (s *ctlSource) upstreamExchange(ctx context.Context, name string) (exchange, error) {
	s.includeUpstream()
	if err := s.loadUnless(ctx, func(*snapshot) bool { return true }); err != nil {
		return exchange{}, err
	}
	if x := s.current.exchanges[name]; x != nil {
		return *x, nil
	}
	return exchange{}, errNotFound
}

func (s *ctlSource) policies(ctx context.Context) (Policies, error) {
	if err := s.loadUnless(ctx, func(*snapshot) bool { return true }); err != nil {
		return Policies{}, err
	}
	return s.current.policies, nil
}
