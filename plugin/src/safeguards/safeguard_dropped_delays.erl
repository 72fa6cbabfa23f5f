%% Keeps in `dead-letter` the delayed messages that a drop-head queue drops from RabbitMQ 4.4 on. A consumer was ready for
%% them, and 4.3 delivered them.
%%
%% It changes only an effect, which the leader alone carries out. So replicas with and without it have the same state.
%%
%% Such a letter is stored whatever the limit of `dead-letter`. So a process beside the queue keeps letters only while that
%% is less than half full, which leaves room for the other queues' letters. The rest is discarded like any overflow.
-module(safeguard_dropped_delays).
-include_lib("rabbit_common/include/resource.hrl").
-export([keep/2, hand_over/1]).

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
past_filter({mod_call, rabbit_quorum_queue, dead_letter_publish, [#resource{name = ?FILTER} | _] = Drop}) ->
    {mod_call, ?MODULE, hand_over, [Drop]};
past_filter(Effect) ->
    Effect.

%% Runs in the queue's process, which must not wait for another queue.
-spec hand_over(list()) -> ok.
hand_over(Drop) ->
    keeper() ! {drop, Drop},
    ok.

keeper() ->
    Known = get(?MODULE),
    case is_pid(Known) andalso is_process_alive(Known) of
        true ->
            Known;
        false ->
            Queue = self(),
            Keeper = proc_lib:spawn(fun() -> serve(monitor(process, Queue)) end),
            put(?MODULE, Keeper),
            Keeper
    end.

%% It asks once for all drops that have arrived meanwhile.
serve(Queue) ->
    receive
        {drop, [Exchange | _] = First} ->
            Drops = [First | arrived(element(2, process_info(self(), message_queue_len)))],
            _ = lists:foldl(fun publish/2, room(Exchange#resource{kind = queue, name = ?DEAD_LETTER}), Drops),
            garbage_collect(),
            serve(Queue);
        {'DOWN', Queue, _, _, _} ->
            ok;
        _LateAnswer ->
            serve(Queue)
    end.

arrived(0) -> [];
arrived(Most) -> receive {drop, Drop} -> [Drop | arrived(Most - 1)] after 0 -> [] end.

%% Messages and bytes, each a number or `unlimited`.
room(QName) ->
    maybe
        {ok, Q} ?= quorum_compat_queue:lookup(QName),
        {ok, #{config := #{max_length := Length, max_bytes := Size}, num_messages := Messages,
               enqueue_message_bytes := Bytes}} ?= quorum_compat_queue:query(Q, overview),
        {less(half(Length), Messages), less(half(Size), Bytes)}
    else
        _ -> {0, 0}
    end.

publish([Exchange, Key, QName, Reason, Msgs], {Messages, Bytes}) ->
    Left = {less(Messages, length(Msgs)), less(Bytes, lists:sum([element(2, mc:size(Msg)) || Msg <- Msgs]))},
    Name = case Left of
               {More, MoreBytes} when More >= 0, MoreBytes >= 0 -> ?DEAD_LETTER;
               _ -> ?FILTER
           end,
    rabbit_quorum_queue:dead_letter_publish(Exchange#resource{name = Name}, Key, QName, Reason, Msgs),
    Left.

half(undefined) -> unlimited;
half(Limit) -> Limit div 2.

less(unlimited, _) -> unlimited;
less(Room, Used) -> Room - Used.
