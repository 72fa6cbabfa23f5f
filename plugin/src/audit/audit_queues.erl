%% Records purges and deletions of queues. RabbitMQ has no event for a purge, and its event for a deletion has no count.
-module(audit_queues).
-export([purge/2, delete/5, is_temporary/1]).

-spec purge(fun(), amqqueue:amqqueue()) -> term().
purge(Purge, Q) -> recorded(Purge(Q), purge, Q, unknown).

%% The events for the queue, its bindings and its auto-delete exchanges would repeat this line.
-spec delete(fun(), amqqueue:amqqueue(), boolean(), boolean(), binary()) -> term().
delete(Delete, Q, IfUnused, IfEmpty, User) ->
    recorded(audit_events:muted(fun() -> Delete(Q, IfUnused, IfEmpty, User) end), delete, Q, User).

recorded({ok, Count} = Result, Action, Q, User) ->
    plugin_audit:contained(fun() -> record(Action, audit_actor:acting_as(User), Q, Count) end),
    Result;
recorded(Result, _, _, _) ->
    Result.

record(_, none, _, _) ->
    ok;
record(Action, #{via := Via} = Actor, Q, Count) ->
    IsOperator = Via =:= http orelse Via =:= cli,
    IsOwnQueue = amqqueue:is_exclusive(Q) orelse quorum_compat_queue:is_of_probe(amqqueue:get_name(Q)),
    IsRoutine = IsOwnQueue orelse (Count =:= 0 andalso is_temporary(Q)),
    case IsOperator orelse not IsRoutine of
        true -> plugin_audit:record(Action, Actor, amqqueue:get_name(Q), details(Action, Q, Count));
        false -> ok
    end.

%% RabbitMQ reports 0 messages for every stream, and a deletion counts no message that waits for its time.
details(Action, Q, Count) ->
    IsUncounted = amqqueue:get_type(Q) =:= rabbit_stream_queue
        orelse (Action =:= delete andalso delayed_exchange_broker:is_delay_queue(amqqueue:get_name(Q))),
    #{count => Count || not IsUncounted}.

-spec is_temporary(amqqueue:amqqueue()) -> boolean().
is_temporary(Q) ->
    {resource, _, _, Name} = amqqueue:get_name(Q),
    amqqueue:is_exclusive(Q) orelse amqqueue:is_auto_delete(Q) orelse not amqqueue:is_durable(Q)
        orelse lists:keymember(~"x-expires", 1, amqqueue:get_arguments(Q)) orelse binary:longest_common_prefix([Name, ~"amq."]) =:= 4.
