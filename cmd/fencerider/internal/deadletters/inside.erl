%% Without a login, count and resend run these expressions in RabbitMQ, with rabbitmqctl eval. inside.go sets Command, VHost and Queues.
%% eval knows no records, so a method of AMQP is a tuple of its name and its fields.

%% The server's log lines would go to the terminal, too.
Terminal = group_leader(),
group_leader(whereis(init), self()),

Say = fun(Format, Values) -> io:format(Terminal, Format ++ "~n", Values) end,
Fail = fun(Format, Values) -> throw({failure, Format, Values}) end,
DeadOf = fun(Queue) -> <<Queue/binary, ".dead">> end,
Exists = fun(Queue) -> rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Queue)) =/= {error, not_found} end,

Count = fun(Channel, Queue) ->
  Passive = {'queue.declare', 0, DeadOf(Queue), true, false, false, false, false, []},
  {'queue.declare_ok', _, Messages, _} = amqp_channel:call(Channel, Passive),
  Messages
end,

%% WithoutHistory removes the headers by which workers and sidecars count a job's attempts, and those that name further queues.
WithoutHistory = fun
  ({amqp_msg, Properties, Body}) when is_list(element(4, Properties)) ->
    History = "^(x-(death|delivery-count|acquired-count|(first|last)-death-.*)|B?CC)$",
    Headers = [H || H <- element(4, Properties), re:run(element(1, H), History) =:= nomatch],
    {amqp_msg, setelement(4, Properties, Headers), Body};
  (Message) -> Message
end,

%% Move stops at Total, so a job that is rejected again stays. It acknowledges a dead letter only when the queue has the job.
Move = fun
  Next(_, _, Total, Total) -> Total;
  Next(Channel, Queue, Moved, Total) ->
    case amqp_channel:call(Channel, {'basic.get', 0, DeadOf(Queue), false}) of
      {'basic.get_empty', _} -> Moved;
      {{'basic.get_ok', Tag, _, _, _, _}, Message} ->
        ok = amqp_channel:call(Channel, {'basic.publish', 0, <<>>, Queue, true, false}, WithoutHistory(Message)),
        Confirmed = amqp_channel:wait_for_confirms(Channel, {30, second}) =:= true,
        Routed = receive {{'basic.return', _, _, _, _}, _} -> false after 0 -> true end,
        (Confirmed and Routed) orelse
          Fail("queue ~ts: is full, or has not confirmed a job in 30 s; ~b of ~b were sent again, and the others stay", [Queue, Moved, Total]),
        ok = amqp_channel:call(Channel, {'basic.ack', Tag, false}),
        (Moved + 1) rem 1000 =:= 0 andalso Say("queue ~ts: ~b of ~b", [Queue, Moved + 1, Total]),
        Next(Channel, Queue, Moved + 1, Total)
    end
end,

Resend = fun(Channel, Queue) ->
  amqp_channel:call(Channel, {'confirm.select', false}),
  amqp_channel:register_return_handler(Channel, self()),
  Say("queue ~ts: jobs sent again: ~b", [Queue, Move(Channel, Queue, 0, Count(Channel, Queue))])
end,

Check = fun(Queue) ->
  Exists(DeadOf(Queue)) orelse Fail("there is no queue ~ts in ~ts; fencerider dead-letters keep creates it", [DeadOf(Queue), VHost]),
  Command =:= count orelse Exists(Queue) orelse Fail("there is no queue ~ts in ~ts; declare it first", [Queue, VHost])
end,

Step = fun
  (Channel, Queue) when Command =:= count -> Say("queue ~ts: dead letters: ~b", [Queue, Count(Channel, Queue)]);
  (Channel, Queue) -> Resend(Channel, Queue)
end,

try
  rabbit:is_running() orelse Fail("RabbitMQ is stopped, or still starts", []),
  rabbit_vhost:exists(VHost) orelse Fail("there is no virtual host ~ts; check VHOST", [VHost]),
  lists:foreach(Check, Queues),
  %% A connection inside the server needs no user, like that of a shovel.
  {ok, _} = application:ensure_all_started(amqp_client),
  {ok, Direct} = amqp_uri:parse("amqp://", VHost),
  {ok, Connection} = amqp_connection:start(Direct),
  try
    {ok, Opened} = amqp_connection:open_channel(Connection),
    lists:foreach(fun(Queue) -> Step(Opened, Queue) end, Queues)
  after
    catch amqp_connection:close(Connection)
  end
catch
  throw:{failure, Text, Details} -> Say("error: " ++ Text, Details), failed;
  %% The rest of such an error has the call's arguments, which can be a job's data.
  exit:{Reason, {gen_server, call, _}} -> Say("error: RabbitMQ has refused a step: ~0tp", [Reason]), failed;
  _:Reason -> Say("error: a step has failed: ~0tP", [Reason, 12]), failed
end.
