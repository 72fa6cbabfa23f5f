%% Gives `x-max-priority` its classic meaning on a quorum queue, which RabbitMQ would refuse to declare with it.
%%
%% A quorum queue always has the priorities 0 to 31, and ranks a message without one as 4. It reads the rank from the
%% message's priority, so quorum_compat_priority keeps the published one for consumers and for the next queue.
-module(safeguard_priorities).
-export([arguments/2, deliver/5, rank/2]).

-define(ARGUMENT, <<"x-max-priority">>).
%% In a queue's record, whose layout RabbitMQ keeps because it is stored on disk.
-define(ARGUMENTS_FIELD, 6).
-define(HIGHEST, 31).
%% The priorities below this keep a rank each, whatever the maximum. Applications mostly use those.
-define(EXACT, 16).

%% RabbitMQ refuses the arguments in this list unless the queue's type has them. It does not compare these when a
%% quorum queue is declared again, so a queue that was created without them keeps working. The HTTP API and imports store
%% the hints for classic queues: a tool such as Terraform would replace a queue that lacks an argument it asked for.
arguments(All, Kind) ->
    case Kind =:= queue_arguments andalso plugin_parts:runs(quorum_compat) of
        true -> All(Kind) -- [?ARGUMENT | quorum_compat:hints()];
        false -> All(Kind)
    end.

%% A function has only one guard, so this one also serves safeguard_cycles and safeguard_refusals.
deliver(Deliver, Targets, Msg, Options, State) ->
    Ranked = fun(Queues, Message, Marked, Before) -> deliver_ranked(Deliver, Queues, Message, Marked, Before) end,
    safeguard_cycles:settle_skipped(safeguard_refusals:deliver(Ranked, Targets, Msg, Options, State), Options).

%% The unranked queues come first, because only a stream can fail a delivery.
deliver_ranked(Deliver, Targets, Given, Options, State) when is_list(Targets) ->
    Msg = quorum_compat_priority:published(Given),
    case maps:groups_from_list(fun(Target) -> try maximum(Target) catch error:_ -> none end end, Targets) of
        #{none := _} = Groups when map_size(Groups) =:= 1 -> Deliver(Targets, Msg, Options, State);
        Groups ->
            maps:fold(fun(Most, Ranked, {ok, Before, Actions}) ->
                              Copy = quorum_compat_priority:ranked(rank(mc:priority(Msg), Most), Msg),
                              maybe
                                  {ok, After, More} ?= Deliver(Ranked, Copy, Options, Before),
                                  {ok, After, Actions ++ More}
                              end;
                         (_, _, Error) -> Error
                      end, Deliver(maps:get(none, Groups, []), Msg, Options, State), maps:remove(none, Groups))
    end;
deliver_ranked(Deliver, Targets, Msg, Options, State) -> Deliver(Targets, Msg, Options, State).

maximum({Target, _RouteInfos}) -> maximum(Target);
maximum(Target) ->
    maybe
        rabbit_quorum_queue ?= amqqueue:get_type(Target),
        {_, Most} ?= rabbit_misc:table_lookup(stored_arguments(amqqueue:get_name(Target)), ?ARGUMENT),
        true ?= is_integer(Most) andalso Most >= 0,
        min(Most, 255)
    else
        _ -> none
    end.

%% RabbitMQ's own lookup copies the whole record with its policies. A cache could outlive the queue.
stored_arguments(QName) ->
    try ets:lookup_element(rabbit_khepri_queue, QName, ?ARGUMENTS_FIELD)
    catch error:badarg -> % The queue is gone, or this RabbitMQ has another table.
        case rabbit_amqqueue:lookup(QName) of {ok, Q} -> amqqueue:get_arguments(Q); _ -> [] end
    end.

rank(undefined, _) -> 0;
rank(Priority, Most) when Priority > Most -> rank(Most, Most);
rank(Priority, Most) when Priority < ?EXACT; Most =< ?HIGHEST -> Priority;
rank(Priority, Most) -> ?EXACT + (Priority - ?EXACT) * (?HIGHEST - ?EXACT) div (Most - ?EXACT).
