%% Records purges and deletions of queues. RabbitMQ has no event for a purge, and its event for a deletion has no count.
-module(audit_queues).
-export([purge/2, delete/5, is_temporary/1]).

%% Milliseconds for a queue to answer, which takes microseconds unless it is busy or hangs.
-define(COUNTING, 2000).

-type count() :: non_neg_integer() | unknown.

-spec purge(fun(), amqqueue:amqqueue()) -> term().
purge(Purge, Q) -> recorded(Purge(Q), purge, Q, unknown, 0).

%% RabbitMQ reports only the ready messages, so the queue is asked for all of them first.
%% The events for the queue, its bindings and its auto-delete exchanges would repeat this line.
-spec delete(fun(), amqqueue:amqqueue(), boolean(), boolean(), binary()) -> term().
delete(Delete, Q, IfUnused, IfEmpty, User) ->
    Total = try total_for(audit_actor:acting_as(User), Q) catch _:_ -> unknown end,
    recorded(audit_events:muted(fun() -> Delete(Q, IfUnused, IfEmpty, User) end), delete, Q, User, Total).

recorded({ok, Ready} = Result, Action, Q, User, Total) ->
    plugin_audit:contained(fun() -> record(Action, audit_actor:acting_as(User), Q, count(Ready, Total)) end),
    Result;
recorded(Result, _, _, _, _) ->
    Result.

-spec count(non_neg_integer(), count()) -> count().
count(_, unknown) -> unknown;
count(Ready, Total) -> max(Ready, Total).

record(_, none, _, _) ->
    ok;
record(Action, Actor, Q, Count) ->
    QName = amqqueue:get_name(Q),
    Details = #{count => Count || Count =/= unknown},
    IsProbe = quorum_compat_queue:is_of_probe(QName),

    case {is_operator(Actor), is_temporary(Q)} of
        {false, _} when IsProbe -> ok;
        {false, true} when Count =:= 0 -> ok;
        {false, true} -> plugin_audit:record(Action, Actor, QName, Details#{temporary => true});
        _ -> plugin_audit:record(Action, Actor, QName, Details)
    end.

is_operator(#{via := Via}) -> Via =:= http orelse Via =:= cli.

%% A client often acknowledges a message just before it deletes the queue, and a count can overtake that acknowledgment.
total_for(none, _) ->
    unknown;
total_for(Actor, Q) ->
    Type = amqqueue:get_type(Q),
    case {total(Type, Q), is_operator(Actor)} of
        {Total, false} when is_integer(Total), Total > 0 ->
            _ = await_acknowledgments(Type, Q),
            total(Type, Q);
        {Total, _} ->
            Total
    end.

%% Each request changes nothing, because the queue knows no such consumer, and is handled after this process's earlier ones.
await_acknowledgments(rabbit_quorum_queue, Q) -> quorum_compat_queue:command(Q, {settle, {~"audit", self()}, []}, ?COUNTING);
await_acknowledgments(rabbit_classic_queue, Q) -> rabbit_amqqueue:notify_down_all([amqqueue:get_pid(Q)], whereis(init), ?COUNTING).

%% Ready, unacknowledged and delayed messages, and dead letters that the queue has not passed on.
-spec total(module(), amqqueue:amqqueue()) -> count().
total(rabbit_quorum_queue, Q) ->
    case quorum_compat_queue:ask(quorum_compat_queue:leader(Q), query_messages_total, [], ?COUNTING) of
        {ok, _, Total} -> Total;
        _ -> unknown
    end;
total(rabbit_classic_queue, Q) ->
    case lists:member(amqqueue:qnode(Q), [node() | nodes()]) of % a call to a lost node would wait for a connection
        true -> proplists:get_value(messages, rabbit_classic_queue:info(Q, [messages]), unknown);
        false -> unknown
    end;
total(rabbit_stream_queue, _) ->
    unknown; % RabbitMQ reports 0 for every stream
total(_, _) ->
    0.

-spec is_temporary(amqqueue:amqqueue()) -> boolean().
is_temporary(Q) ->
    {resource, _, _, Name} = amqqueue:get_name(Q),
    amqqueue:is_exclusive(Q) orelse amqqueue:is_auto_delete(Q) orelse not amqqueue:is_durable(Q)
        orelse lists:keymember(~"x-expires", 1, amqqueue:get_arguments(Q)) orelse binary:longest_common_prefix([Name, ~"amq."]) =:= 4.
