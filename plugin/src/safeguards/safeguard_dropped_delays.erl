%% Keeps in `dead-letter` the delayed messages that a drop-head queue drops from RabbitMQ 4.4 on. A consumer was ready for
%% them, and 4.3 delivered them.
%%
%% It changes only an effect, which the leader alone carries out. So replicas with and without it have the same state.
-module(safeguard_dropped_delays).
-include_lib("rabbit_common/include/resource.hrl").
-export([keep/2]).

%% FILTER and DEAD_LETTER, rabbitmq_ec2/cluster/limits.py
-define(FILTER, <<"dead-letter.filter">>).
-define(DEAD_LETTER, <<"dead-letter">>).

%% Takes the state before one drop, and the effects after it, latest first. A delayed message goes only when none is ready.
-spec keep(tuple(), list()) -> list().
keep(Before, [{log, Indexes, Publish} | Earlier] = Effects) when is_function(Publish, 1) ->
    try rabbit_fifo:query_messages_ready(Before) of
        0 -> [{log, Indexes, fun(Entries) -> lists:map(fun past_filter/1, Publish(Entries)) end} | Earlier];
        _ -> Effects
    catch error:_ -> Effects % The queue still has the state version of 4.3, which drops only ready messages.
    end;
keep(_, Effects) ->
    Effects.

%% The cluster's default exchange discards a queue's overflow. A queue that has another exchange has chosen where it goes.
past_filter({mod_call, rabbit_quorum_queue, dead_letter_publish, [#resource{name = ?FILTER} = Exchange | Args]}) ->
    {mod_call, rabbit_quorum_queue, dead_letter_publish, [Exchange#resource{name = ?DEAD_LETTER} | Args]};
past_filter(Effect) ->
    Effect.
