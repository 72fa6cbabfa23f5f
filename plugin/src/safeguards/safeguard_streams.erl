%% Keeps a stream that has only its record from failing the check of whether a node may stop.
%%
%% A declaration writes the record before the coordinator creates the stream, and a deletion removes it last. If the node
%% is lost in between, the record stays. Such a stream has no replica that a stop could endanger.
-module(safeguard_streams).
-export([list_local_stream_queues/1]).

%% Its only caller in RabbitMQ, rabbit_stream_queue:list_with_minimum_quorum/0, crashes unless each stream has members.
%% A drain uses it too (node/leaders.py), because the coordinator never answers a request to move such a stream.
-spec list_local_stream_queues(fun(() -> [amqqueue:amqqueue()])) -> [amqqueue:amqqueue()].
list_local_stream_queues(List) ->
    %% The record gets a process once the stream has a leader. Before that, the coordinator itself may not run yet.
    coordinated([Q || Q <- List(), amqqueue:get_pid(Q) =/= none]).

-spec coordinated([amqqueue:amqqueue()]) -> [amqqueue:amqqueue()].
coordinated([]) ->
    [];
coordinated([Q | Rest]) ->
    #{name := Id} = amqqueue:get_type_state(Q),
    case rabbit_stream_coordinator:members(Id) of
        {ok, _} -> [Q | coordinated(Rest)];
        {error, not_found} -> coordinated(Rest);
        _ -> [Q | Rest] % The check must fail, and without a timeout for each further stream.
    end.
