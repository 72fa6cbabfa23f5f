%% Lets a full queue drop its oldest messages if it has asked for that, although the cluster's operator policy says
%% `reject-publish`. docs/queues.md has the rule. A quorum queue's `x-overflow` is left to quorum_compat_overflow.
%%
%% No policy is stored: the guard of args_policy_lookup/3 supplies the value. A quorum queue's leader compares its settings
%% with its own node's lookups every five seconds and writes any difference to the log, so its replicas agree.
-module(quorum_compat_maxlen).
-export([check/1, asked/1, drops_by_default/1, overflow/1, has_no_excess/1, declaring/1, pause/1, resume/1]).

-import(queue_settings, [argument/2, of_policy/2, has_own_exchange/1]).

-define(LIMITS, [<<"max-length">>, <<"max-length-bytes">>]).
-define(OVERFLOW, <<"overflow">>).
-define(DROP_HEAD, <<"drop-head">>).
%% Milliseconds for the answer of a queue. A policy change waits this long for each one that has none.
-define(TIMEOUT, 2000).
%% Seconds that a restore may need for one batch.
-define(PAUSE, 300).

%% Refuses a new quorum queue that expects refused messages in its dead-letter exchange. AMQP cuts a reply at 255 bytes.
-spec check(amqqueue:amqqueue()) -> ok | {protocol_error, precondition_failed, string(), list()}.
check(Q) ->
    IsQuorum = amqqueue:get_type(Q) =:= rabbit_quorum_queue,
    case IsQuorum andalso argument(?OVERFLOW, Q) =:= <<"reject-publish-dlx">> andalso has_own_exchange(Q) of
        true ->
            {protocol_error, precondition_failed,
             "a quorum queue cannot do x-overflow reject-publish-dlx; leave it out to dead-letter what is not nacked, "
             "or use reject-publish with publisher confirms, or x-queue-type classic: ~ts",
             [rabbit_misc:rs(amqqueue:get_name(Q))]};
        false -> ok
    end.

%% The value that is to replace `overflow` in the cluster's operator policy, in a list of at most one.
-spec asked(amqqueue:amqqueue()) -> [binary()].
asked(Q) ->
    case plugin_parts:runs(?MODULE) of
        true -> asked(amqqueue:get_type(Q), quorum_compat_marks:origin(Q), Q);
        false -> []
    end.

asked(rabbit_quorum_queue, none, _) ->
    [];
asked(rabbit_quorum_queue, Origin, Q) ->
    [?DROP_HEAD || keeps_newest(Origin, Q)];
asked(rabbit_classic_queue, Origin, Q) ->
    case {keeps_newest(Origin, Q), may_dead_letter_overflow(Q) andalso not asks_for_nacks(Q), of_policy(?OVERFLOW, Q)} of
        {false, false, _} -> [];
        {_, _, <<"reject-publish-dlx">> = Overflow} -> [Overflow];
        _ -> [?DROP_HEAD]
    end;
asked(_, _, _) ->
    [].

keeps_newest(Origin, Q) ->
    case {of_policy(?OVERFLOW, Q), argument(?OVERFLOW, Q), Origin} of
        {?DROP_HEAD, _, _} -> true;
        {undefined, undefined, declared} -> has_limit_argument(Q) andalso not has_own_exchange(Q);
        _ -> false
    end.

%% Whether a quorum queue drops its oldest messages only because it has a limit. It never drops an excess to begin with.
-spec drops_by_default(amqqueue:amqqueue()) -> boolean().
drops_by_default(Q) ->
    amqqueue:get_type(Q) =:= rabbit_quorum_queue andalso of_policy(?OVERFLOW, Q) =:= undefined andalso asked(Q) =/= [].

has_limit_argument(Q) -> queue_settings:own_limits(amqqueue:set_policy(Q, undefined)) =/= #{}.

may_dead_letter_overflow(Q) ->
    HasLimit = lists:any(fun(Key) -> is_integer(queue_settings:own(Key, Q)) end, ?LIMITS),
    HasLimit andalso quorum_compat_marks:has_mark_of_0_13(Q) andalso has_own_exchange(Q).

asks_for_nacks(Q) -> queue_settings:asks_for(<<"reject-publish">>, Q).

%% As asked/1, but the value that applies now. It may ask the queue.
-spec overflow(amqqueue:amqqueue()) -> [binary()].
overflow(Q) ->
    case {amqqueue:get_type(Q), asked(Q)} of
        {rabbit_quorum_queue, []} -> [?DROP_HEAD || is_switched_by_0_13(Q)];
        {rabbit_quorum_queue, Asked} -> [Overflow || get(?MODULE) =:= true orelse (not is_paused(Q) andalso may_switch(Q)),
                                                    Overflow <- Asked];
        {_, Asked} -> Asked
    end.

%% Runs Declare() for a new quorum queue, which cannot be asked yet.
-spec declaring(fun(() -> Result)) -> Result.
declaring(Declare) ->
    put(?MODULE, true),
    try Declare() after erase(?MODULE) end.

%% Makes a queue that drops by default refuse until resume/1, so that a restore can exceed its limit. Returns whether it does.
-spec pause(amqqueue:amqqueue()) -> boolean().
pause(Q) ->
    maybe
        true ?= drops_by_default(Q),
        _ = quorum_compat_marks:pause(amqqueue:get_name(Q), ?PAUSE),

        %% A leader that has not seen the mark yet would switch the queue back.
        ([_ | _] = Running) ?= rabbit_nodes:list_running(),
        ok ?= plugin_metadata:catch_up(Running, 2 * ?TIMEOUT),
        {ok, Paused} ?= quorum_compat_queue:lookup(amqqueue:get_name(Q)),
        true ?= is_paused(Paused),

        ok = rabbit_quorum_queue:policy_changed(amqqueue:set_pid(Paused, quorum_compat_queue:leader(Paused))),
        {ok, #{config := #{overflow_strategy := reject_publish}}} ?= quorum_compat_queue:query(Paused, overview),
        true
    else
        _ -> resume(Q), false
    end.

%% The queue still refuses for as long as it has an excess.
-spec resume(amqqueue:amqqueue()) -> ok.
resume(Q) ->
    _ = drops_by_default(Q) andalso quorum_compat_marks:pause(amqqueue:get_name(Q), 0),
    ok.

is_paused(Q) -> os:system_time(millisecond) < quorum_compat_marks:paused_until(Q) andalso drops_by_default(Q).

%% Such a queue stays as it is until it is adopted. A leader of 0.13 would switch it back, and delete what it then holds.
is_switched_by_0_13(Q) ->
    maybe
        true ?= may_dead_letter_overflow(Q) andalso not asks_for_nacks(Q) andalso plugin_parts:runs(?MODULE),
        {ok, _, #{config := #{overflow_strategy := drop_head}}} ?= overview(Q),
        true
    else
        _ -> false
    end.

%% Drop-head ends at-least-once dead-lettering, which deletes the letters that have not been sent. It also deletes the
%% excess of a queue that has refused for a while, as it does under a leader of release 0.13.
may_switch(Q) ->
    case overview(Q) of
        {ok, _, Overview} ->
            (not drops_by_default(Q) orelse has_no_excess(Overview))
                andalso safeguard_inheritance:has_sent_all(quorum_compat_queue:leader(Q), Overview);
        _ ->
            held_none_at_last_tick(Q) andalso (not drops_by_default(Q) orelse had_no_excess_at_last_tick(Q))
    end.

%% Whether drop-head would delete nothing at once, by a quorum queue's overview.
-spec has_no_excess(map()) -> boolean().
has_no_excess(#{config := #{overflow_strategy := drop_head}}) ->
    true;
has_no_excess(#{config := #{max_length := MostMessages, max_bytes := MostBytes}} = Overview) ->
    #{<<"max-length">> := Messages, <<"max-length-bytes">> := Bytes} = queue_settings:sizes(Overview),
    Messages =< MostMessages andalso Bytes =< MostBytes.

had_no_excess_at_last_tick(Q) ->
    QName = amqqueue:get_name(Q),
    Messages = ets:lookup_element(queue_coarse_metrics, QName, 2, unknown),
    Bytes = proplists:get_value(message_bytes_ready, ets:lookup_element(queue_metrics, QName, 2, [])),
    Limit = fun(Key) -> rabbit_queue_type_util:args_policy_lookup(Key, fun erlang:min/2, Q) end,

    lists:all(fun({Key, Size}) -> is_integer(Size) andalso Size =< Limit(Key) end, lists:zip(?LIMITS, [Messages, Bytes])).

%% A leader that is only slow must not start to refuse. It updates its statistics just before it compares its settings.
held_none_at_last_tick(Q) ->
    Statistics = ets:lookup_element(queue_metrics, amqqueue:get_name(Q), 2, []),
    element(2, quorum_compat_queue:leader(Q)) =:= node() andalso proplists:get_value(messages_dlx, Statistics) =:= 0.

overview(Q) -> quorum_compat_queue:ask(quorum_compat_queue:leader(Q), overview, [], ?TIMEOUT).
