%% Gives `x-max-priority` its classic meaning on a quorum queue, which RabbitMQ would refuse to declare with it.
%%
%% A quorum queue always has the priorities 0 to 31, and ranks a message without one as 4. It reads the rank from an
%% annotation, so AMQP 0-9-1 consumers still see a priority as it was published, and 0 for none.
-module(safeguard_priorities).
-export([arguments/2, deliver/5, rank/2]).

-guards([{rabbit_queue_type, arguments, 1}, {rabbit_queue_type, deliver, 4}]).

-include_lib("rabbit/include/mc.hrl").

-define(ARGUMENT, <<"x-max-priority">>).
-define(HIGHEST, 31).
%% The priorities below this keep a rank each, whatever the maximum. Applications mostly use those.
-define(EXACT, 16).

%% RabbitMQ refuses the arguments in this list unless the queue's type has them. It does not compare this one when a
%% quorum queue is declared again, so a queue that was created without it keeps working.
arguments(All, queue_arguments) -> All(queue_arguments) -- [?ARGUMENT || plugin_parts:runs(quorum_compat)];
arguments(All, Kind) -> All(Kind).

%% The unranked queues come first, because only a stream can fail a delivery.
deliver(Deliver, Targets, Msg, Options, State) ->
    case maps:groups_from_list(fun(Target) -> maximum(Target) end, Targets) of
        #{none := _} = Groups when map_size(Groups) =:= 1 -> Deliver(Targets, Msg, Options, State);
        Groups ->
            maps:fold(fun(Most, Ranked, {ok, Before, Actions}) ->
                              Copy = mc:set_annotation(?ANN_PRIORITY, rank(mc:priority(Msg), Most), Msg),
                              maybe
                                  {ok, After, More} ?= Deliver(Ranked, Copy, Options, Before),
                                  {ok, After, Actions ++ More}
                              end;
                         (_, _, Error) -> Error
                      end, Deliver(maps:get(none, Groups, []), Msg, Options, State), maps:remove(none, Groups))
    end.

maximum({Target, _RouteInfos}) -> maximum(Target);
maximum(Target) ->
    maybe
        rabbit_quorum_queue ?= amqqueue:get_type(Target),
        {ok, Q} ?= rabbit_amqqueue:lookup(amqqueue:get_name(Target)),
        {_, Most} ?= rabbit_misc:table_lookup(amqqueue:get_arguments(Q), ?ARGUMENT),
        true ?= is_integer(Most) andalso Most >= 0,
        min(Most, 255)
    else
        _ -> none
    end.

rank(undefined, _) -> 0;
rank(Priority, Most) when Priority > Most -> rank(Most, Most);
rank(Priority, Most) when Priority < ?EXACT; Most =< ?HIGHEST -> Priority;
rank(Priority, Most) -> ?EXACT + (Priority - ?EXACT) * (?HIGHEST - ?EXACT) div (Most - ?EXACT).
