%% Queries and commands for the state machine of a quorum queue (rabbit_fifo.erl). No other module sends any.
%%
%% A queue keeps the state layout of its oldest member's series, and Ra does not catch an error in a consistent query:
%% the leader would crash. So the consistent query here ignores the state, and a local query, which Ra catches, follows it.
-module(quorum_compat_queue).
-export([is_of_probe/1, lookup/1, leader/1, query/2, query/3, ask/4, confirm_leader/2, applied/2, command/2, insist/2]).
-export([command/3, pipeline/2]).
%% For Ra, and for the boot check
-export([answer/4, make/1]).

%% Milliseconds for one request, and for all attempts: a leader election after a node loss takes up to about 20 s.
-define(REQUEST, 5000).
-define(ATTEMPTS, 30000).
%% What a prefetch of 0 means for a quorum queue (UNLIMITED_PREFETCH_COUNT, rabbit_fifo_client.erl).
-define(UNLIMITED, 2000).
-define(ANY_STATE, {erlang, is_tuple, []}).

%% Whether a queue or exchange is in the virtual host of the nodes' probes (PROBE_VHOST, rabbitmq_ec2/cluster/limits.py).
is_of_probe({resource, VHost, _, _}) -> VHost =:= <<"rabbitmq-ec2-probe">>.

%% {ok, Queue}, or `none` if there is no quorum queue of this name.
lookup(QName) ->
    maybe
        {ok, Q} ?= rabbit_amqqueue:lookup(QName),
        rabbit_quorum_queue ?= amqqueue:get_type(Q),
        {ok, Q}
    else
        _ -> none
    end.

%% {ok, Result} of a state machine function, after everything confirmed so far; `unavailable`; or `unreadable`.
query(Q, Function) -> query(Q, Function, []).

-spec query(amqqueue:amqqueue(), atom(), list()) -> {ok, term()} | unavailable | unreadable.
query(Q, Function, Args) ->
    maybe
        {ok, Leader} ?= confirm_leader(leader(Q), ?REQUEST),
        {ok, _, Result} ?= ask(Leader, Function, Args, ?REQUEST),
        {ok, Result}
    end.

%% {ok, Leader}, which a majority follows and which has applied everything confirmed so far; or `unavailable`.
confirm_leader(Server, Timeout) ->
    case call(fun() -> ra:consistent_query(Server, ?ANY_STATE, Timeout) end) of
        {ok, _, Leader} -> {ok, Leader};
        _ -> unavailable
    end.

applied(Server, Timeout) ->
    {ok, {{Index, _}, _}, _} = ra:local_query(Server, ?ANY_STATE, Timeout),
    Index.

%% {ok, AppliedIndex, Result} from one replica, which may lag behind; `unavailable`; or `unreadable`.
ask(Server, Function, Args, Timeout) ->
    Local = fun(Query) -> call(fun() -> ra:local_query(Server, Query, Timeout) end) end,
    case Local({?MODULE, answer, [Function, Args], [with_context]}) of
        {ok, {{Index, _}, {ok, Result}}, _} -> {ok, Index, Result};
        %% A node of release 0.9 knows no shape for the first two, and one of 0.13 none for the third.
        {ok, {_, {unreadable, _}}, _} when Function =:= query_messages_ready; Function =:= get_checked_out; Function =:= state_enter ->
            ask_older_node(Local, Server, Function, Args);
        {ok, {_, {unreadable, Why}}, _} -> unreadable(Server, Function, Why);
        %% Its node may run RabbitMQ 4.2, or an earlier release of this plugin.
        {error, _} -> ask_older_node(Local, Server, Function, Args);
        _ -> unavailable
    end.

ask_older_node(Local, Server, Function, Args) ->
    case Local({rabbit_fifo, Function, Args}) of
        {ok, {{Index, _}, Result}, _} ->
            case is_valid(Function, Result) of
                true -> {ok, Index, Result};
                false -> unreadable(Server, Function, "an older node")
            end;
        _ -> unavailable
    end.

%% Runs in the replica's process. Reasons are left out, because they could contain a message.
answer(Function, Args, #{machine_version := Version}, State) ->
    try
        Result = apply(rabbit_fifo:which_module(Version), Function, Args ++ [State]),
        true = is_valid(Function, Result),
        {ok, Result}
    catch _:_ -> {unreadable, "state version " ++ integer_to_list(Version)}
    end.

%% The shapes that callers rely on.
is_valid(query_messages_total, Count) -> is_integer(Count);
is_valid(query_messages_ready, Count) -> is_integer(Count);
is_valid(get_checked_out, Held) when is_list(Held) ->
    lists:all(fun({_Id, {Index, _Header}}) -> is_integer(Index); (_) -> false end, Held);
is_valid(query_consumers, #{} = Consumers) ->
    lists:all(fun({Pid, _Tag, _Ack, _Prefetch, _Active, _Status, Args, _User}) -> is_pid(Pid) andalso is_list(Args);
                 (_) -> false
              end, maps:values(Consumers));
is_valid(overview, #{config := #{overflow_strategy := _, max_length := _, max_bytes := _},
                     num_ready_messages := Messages, enqueue_message_bytes := Bytes}) ->
    is_integer(Messages) andalso is_integer(Bytes);
is_valid(live_indexes, {ra_seq, Descending}) -> is_list(Descending);
is_valid(tick, Effects) -> is_list(Effects);
is_valid(state_enter, Effects) -> is_list(Effects);
is_valid(_, _) -> false.

%% A backup reports its own failure, which is expected while a queue has a member on RabbitMQ 4.2.
unreadable(_, live_indexes, _) -> unreadable;
unreadable({Name, _}, Function, Why) ->
    plugin_parts:report("cannot read ~ts of queue ~ts (~ts)", [Function, Name, Why]),
    unreadable.

command(Q, Command) -> command(Q, Command, ?REQUEST).

-spec command(amqqueue:amqqueue(), tuple(), timeout()) -> {ok, term()} | unavailable.
command(Q, Command, Timeout) ->
    case call(fun() -> ra:process_command(leader(Q), make(Command), Timeout) end) of
        {ok, Result, _} -> {ok, Result};
        _ -> unavailable
    end.

%% Sends a command without waiting for its result. It is lost if the leader changes.
-spec pipeline(amqqueue:amqqueue(), tuple()) -> ok.
pipeline(Q, Command) -> ra:pipeline_command(leader(Q), make(Command), no_correlation, normal).

%% A failing command crashes every replica, so plugin_shapes tries each of these before the server starts.
make({enqueue, Msg}) -> rabbit_fifo:make_enqueue(undefined, undefined, Msg);
make({settle, Consumer, Ids}) -> rabbit_fifo:make_settle(Consumer, Ids);
make({remove, Consumer}) -> rabbit_fifo:make_checkout(Consumer, remove, #{});
make({return, Key, Ids, Annotations}) -> rabbit_fifo:make_modify(Key, Ids, false, false, Annotations);
%% Exchanges a delivered message for one without an expiry. The size stays, because the queue has counted that.
%% The queue logs this command, #requeue{}, for a returned message, and exports no function that makes it.
make({replace, Key, Id, {Index, Header}, Msg}) -> {requeue, Key, Id, Index, rabbit_fifo:get_header(size, Header), Msg};
%% These two deliver delayed messages early: the earliest ones, or those with a deferral token.
make({hasten, Count}) -> rabbit_fifo:make_delayed({retry, Count});
make({claim, Key, Token}) -> rabbit_fifo:make_delayed({assign_deferred, Key, [Token]});
%% A consumer that is served first, and holds at most Count messages.
make({outrank, Consumer, Count}) ->
    rabbit_fifo:make_checkout(Consumer, {auto, {simple_prefetch, Count}}, #{ack => true, prefetch => Count, args => [], priority => 1});
%% A second checkout updates a consumer in place (merge_consumer/5, rabbit_fifo.erl).
make({prefetch, Consumer, Count, Args, User}) ->
    Spec = {auto, {simple_prefetch, case Count of 0 -> ?UNLIMITED; _ -> Count end}},
    rabbit_fifo:make_checkout(Consumer, Spec, #{ack => true, prefetch => Count, args => Args, username => User});
%% A consumer without credit, which cannot outrank a single active consumer.
make({touch, Consumer, Lifetime}) ->
    Meta = #{ack => true, prefetch => 0, args => [], priority => -(1 bsl 63)},
    rabbit_fifo:make_checkout(Consumer, {Lifetime, {simple_prefetch, 0}}, Meta).

%% Repeats Request(Queue) until it returns {ok, _}. Returns `none` once the queue is deleted, and closes the channel if
%% the queue is unreadable or stays unavailable.
insist(QName, Request) -> insist(QName, Request, erlang:monotonic_time(millisecond) + ?ATTEMPTS).

insist(QName, Request, Deadline) ->
    maybe
        {ok, Q} ?= lookup(QName),
        unavailable ?= Request(Q),
        erlang:monotonic_time(millisecond) < Deadline orelse
            rabbit_misc:precondition_failed("~ts has no leader; try again later", [rabbit_misc:rs(QName)]),
        timer:sleep(50 + rand:uniform(100)),
        insist(QName, Request, Deadline)
    else
        unreadable -> rabbit_misc:precondition_failed("the compatibility plugin cannot read ~ts; tell the administrator",
                                                      [rabbit_misc:rs(QName)]);
        Result -> Result
    end.

leader(Q) ->
    {Ra, _} = Recorded = amqqueue:get_pid(Q),
    case ra_leaderboard:lookup_leader(Ra) of undefined -> Recorded; Leader -> Leader end.

call(Call) -> try Call() catch exit:_ -> unavailable end.
