%% Checks the shapes of RabbitMQ's private data that the plugin relies on. A check passes if it raises nothing.
-module(plugin_shapes).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([of_server/0, of_queue/1]).

%% The state versions of quorum queues in RabbitMQ 4.2, and in 4.3, where they first hold and list messages.
-define(OLDEST, 7).
-define(HOLDING, 8).
%% That of RabbitMQ 4.4, where several messages can share a deferral token.
-define(SHARING, 9).
-define(TAG, <<"check">>).
-define(NOW, 1000000).
-define(LEASE, 5000).

%% ---- Before the server starts ----

%% Returns a text for each check that fails. A state machine is a pure function, so the plugin's commands and queries
%% can run on every version of it that a queue may have.
of_server() ->
    OfQueues = [{delayed_exchange, "enqueuing", ?OLDEST, fun enqueuing/1},
                {delayed_exchange, "consumers", ?OLDEST, fun consumers/1},
                {delayed_exchange, "holding a message", ?HOLDING, fun holding/1},
                {delayed_exchange, "replacing a message", ?OLDEST, fun replacing/1},
                {compatibility, "prefetch", ?OLDEST, fun prefetch/1},
                {compatibility, "leases", ?OLDEST, fun leases/1},
                {compatibility, "length limits", ?OLDEST, fun limits/1},
                {backup, "settling", ?HOLDING, fun settling/1},
                {backup, "delivered messages", ?HOLDING, fun delivered/1},
                {backup, "taking the earliest messages", ?HOLDING, fun hastening/1},
                {backup, "taking messages by a token", ?SHARING, fun claiming/1},
                {backup, "live entries", ?HOLDING, fun live_entries/1}],
    failing([{delayed_exchange, "messages", fun messages/0}, {delayed_exchange, "routing table", fun routing_table/0},
             {backup, "messages in a backup", fun archived_messages/0}]
            ++ [{Part, io_lib:format("~ts in state version ~b", [Name, Version]), fun() -> Check(new(Version)) end}
                || {Part, Name, First, Check} <- OfQueues, Version <- lists:seq(First, rabbit_fifo:version())]).

failing(Checks) ->
    [unicode:characters_to_binary(io_lib:format("~ts (~ts): ~0P;", [Name, Part, Reason, 8]))
     || {Part, Name, Check} <- Checks, plugin_parts:is_on(Part),
        Reason <- try Check() of _ -> [] catch _:Error -> [Error] end].

messages() ->
    Msg = message(),
    Late = delayed_exchange_message:due(Msg) - delayed_exchange_time:now(),
    true = Late > 50000 andalso Late =< 60000,
    timer:sleep(2),
    true = delayed_exchange_message:due(mc:record_death(rejected, <<"q">>, Msg)) > delayed_exchange_message:due(Msg),
    Waiting = delayed_exchange_message:set_aside_ttl(Msg),
    {false, false} = {delayed_exchange_message:is_stray(Waiting), delayed_exchange_message:expires(Waiting)},
    Released = delayed_exchange_message:released(Waiting),
    {{_, -60000}, 7} = {mc:x_header(<<"x-delay">>, Released), mc:ttl(Released)}.

%% Its rows are a record, which the compiler checks. Only `verify` can see whether it still lists delayed exchanges.
routing_table() ->
    {ok, {_, [{atoms, Atoms}]}} = beam_lib:chunks(code:which(rabbit_khepri), [atoms]),
    {_, _} = lists:keyfind(rabbit_khepri_route_by_source, 2, Atoms).

archived_messages() ->
    Term = term_to_binary(message()),
    [_] = message_backup_import:messages(<<(byte_size(Term)):32, Term/binary>>).

enqueuing(Queue) -> {0, 1} = {ask(query_messages_total, Queue), ask(query_messages_total, with_message(Queue))}.

consumers(Empty) ->
    Queue = with_consumer(Empty),
    Self = self(),
    [{Self, ?TAG, true, 1, true, up, [{<<"x">>, bool, true}], <<"user">>}] = maps:values(ask(query_consumers, Queue)),
    [] = maps:keys(ask(query_consumers, command({remove, {?TAG, Self}}, Queue))).

holding(Empty) ->
    Queue = with_message(with_consumer(Empty)),
    [Key] = maps:keys(ask(query_consumers, Queue)),
    Held = applied(rabbit_fifo:make_modify(Key, [0], false, false, #{<<"x-opt-delivery-time">> => 2 * ?NOW}), Queue),
    #{num_delayed_messages := 1, num_checked_out := 0, last_delayed_at := 2 * ?NOW} = ask(overview, Held).

replacing(Empty) ->
    {Version, _, State} = Queue = command({enqueue, message()}, with_consumer(Empty)),
    [Key] = maps:keys(ask(query_consumers, Queue)),
    [{0, {2, Expiring} = Entry}] = answer(get_checked_out, [Key, 0, 1], Version, State),
    true = is_integer(rabbit_fifo:get_header(expiry, Expiring)),
    Copy = delayed_exchange_message:set_aside_ttl(message()),
    Replace = {replace, Key, 0, Entry, Copy},
    Copy = rabbit_fifo:get_msg_from_cmd(quorum_compat_queue:make(Replace)),

    %% The second command comes too late.
    {_, _, Next} = Replaced = command(Replace, command(Replace, Queue)),
    [{1, {3, Header}}] = answer(get_checked_out, [Key, 0, 2], Version, Next),
    {1, undefined} = {ask(query_messages_total, Replaced), rabbit_fifo:get_header(expiry, Header)}.

prefetch(Empty) ->
    Queue = with_message(with_message(with_consumer(Empty))),
    #{num_checked_out := 1} = ask(overview, Queue),
    #{num_checked_out := 2, num_consumers := 1} = ask(overview, command({prefetch, {?TAG, self()}, 2, [], <<>>}, Queue)).

leases(Empty) ->
    [begin
         {Version, _, _} = Queue = command({remove, {?TAG, self()}}, command({touch, {?TAG, self()}, Lifetime}, Start)),
         #{num_consumers := 0, num_ready_messages := 1} = ask(overview, Queue),
         [false, true] = [quorum_compat_lease:deletes(answer(tick, [?NOW + Later], Version, element(3, Queue)))
                          || Later <- [?LEASE - 1, ?LEASE + 1]]
     end || Start <- [with_message(Empty)], Lifetime <- [once, auto]].

limits(Empty) ->
    [false, true] = [quorum_compat_tx:is_full(ask(overview, Queue))
                     || Queue <- [Empty, with_message(with_message(with_message(Empty)))]].

settling(Empty) -> 0 = ask(query_messages_total, command({settle, {?TAG, self()}, [0]}, with_message(with_consumer(Empty)))).

delivered(Empty) ->
    {Version, _, State} = Queue = with_message(with_message(with_consumer(Empty))),
    1 = ask(query_messages_ready, Queue),
    [{0, {2, _}}] = answer(get_checked_out, [{?TAG, self()}, 0, 1], Version, State).

hastening(Empty) -> taking_early(Empty, #{}, fun(_) -> {hasten, 1} end).

claiming(Empty) -> taking_early(Empty, #{<<"x-opt-deferral-token">> => <<"token">>}, fun(Key) -> {claim, Key, <<"token">>} end).

taking_early(Empty, Annotations, Take) ->
    Consumer = {?TAG, self()},
    Queue = with_message(command({outrank, Consumer, 1}, Empty)),
    [Key] = maps:keys(ask(query_consumers, Queue)),
    Held = command({return, Key, [0], Annotations#{<<"x-opt-delivery-time">> => 2 * ?NOW}}, Queue),

    {Version, _, State} = Taken = command({touch, Consumer, once}, command(Take(Key), Held)),
    [{1, {2, Header}}] = answer(get_checked_out, [Key, 0, 1], Version, State),
    2 * ?NOW = delayed_exchange_parking:time(Header),
    0 = ask(query_messages_total, command({settle, Key, [1]}, Taken)).

live_entries(Empty) ->
    {ra_seq, [1]} = ask(live_indexes, with_message(Empty)),
    Msg = message(),
    [Msg, Msg] = [rabbit_fifo:get_msg_from_cmd(Command)
                  || Command <- [quorum_compat_queue:make({enqueue, Msg}), rabbit_fifo:make_enqueue(self(), 1, Msg)]].

message() ->
    Properties = #'P_basic'{headers = [{<<"x-delay">>, long, 60000}], expiration = <<"7">>},
    Content = rabbit_basic:build_content(Properties, <<"body">>),
    {ok, Msg} = mc_amqpl:message(rabbit_misc:r(<<"/">>, exchange, <<"x">>), <<"key">>, Content),
    mc:prepare(store, Msg).

%% A queue here is {Version, LastIndex, State}.
new(Version) ->
    Config = #{name => check, queue_resource => rabbit_misc:r(<<"/">>, queue, <<"q">>), created => 0,
               expires => ?LEASE, max_length => 3, overflow_strategy => reject_publish},
    {Version, 0, (rabbit_fifo:which_module(Version)):init(Config)}.

with_message(Queue) -> command({enqueue, delayed_exchange_message:set_aside_ttl(message())}, Queue).
with_consumer(Queue) -> command({prefetch, {?TAG, self()}, 1, [{<<"x">>, bool, true}], <<"user">>}, Queue).

command(Command, Queue) -> applied(quorum_compat_queue:make(Command), Queue).

applied(Command, {Version, Last, State}) ->
    {Version, Last + 1, element(1, (rabbit_fifo:which_module(Version)):apply(meta(Version, Last), Command, State))}.

meta(Version, Last) ->
    #{index => Last + 1, term => 1, system_time => ?NOW, machine_version => Version, reply_mode => await_consensus}.

ask(Function, {Version, _, State}) -> answer(Function, [], Version, State).

answer(Function, Args, Version, State) ->
    case quorum_compat_queue:answer(Function, Args, #{machine_version => Version}, State) of
        {ok, Result} -> Result;
        _ -> error({unreadable, Function})
    end.

%% ---- On a running node ----

%% Checks the data that exists only at run time, on one durable queue. `messages` is how many a backup would copy.
of_queue(QName) ->
    {ok, Q} = rabbit_amqqueue:lookup(QName),
    Checks = [Check || amqqueue:get_type(Q) =:= rabbit_quorum_queue, Check <- of_replica(Q)],
    {Messages, Unreadable} =
        try {plugin_parts:is_on(backup) andalso message_backup_export:count(Q), []}
        catch throw:{failed, Format, Arguments} -> {false, [unicode:characters_to_binary(io_lib:format(Format, Arguments))]}
        end,
    #{node => node(), messages => Messages, misfits => failing(Checks) ++ Unreadable}.

of_replica(Q) ->
    {Ra, _} = amqqueue:get_pid(Q),
    [{delayed_exchange, "queue state",
      fun() -> [{ok, _} = quorum_compat_queue:query(Q, F) || F <- [query_consumers, query_messages_total, overview]] end},
     {delayed_exchange, "Raft state",
      fun() ->
          {Ra, Leader} = ra_leaderboard:lookup_leader(Ra),
          true = delayed_exchange_queue:leads(amqqueue:get_name(Q)) =:= (Leader =:= node()),
          #{state := _, last_index := _, commit_index := _, snapshot_index := _, last_applied := _} =
              ra:key_metrics({Ra, node()})
      end}]
    ++ [{failover, "failure detector", fun() -> quorum_failover:check_shapes(Ra) end} || plugin_parts:runs(quorum_failover)].
