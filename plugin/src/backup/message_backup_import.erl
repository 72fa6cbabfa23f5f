%% Appends a backup's messages to a queue. The queue's record counts them for each restore, so a repeated request appends
%% nothing, and the counts are deleted with the queue. A batch is announced there first: if its node fails before it is
%% counted, it is appended again and reported as uncertain.
-module(message_backup_import).
-export([state/1, append/3, messages/1]).
%% For replaying dead letters
-export([rejects/1, room/1, publish/3]).

%% Milliseconds without a confirm.
-define(SILENCE, 45000).
%% position       all messages before it are processed
%% ahead          those after it that a classic queue took although it refused an earlier one
%% sending        the size of the batch that is announced and not counted
%% skipped        optional: those before it that a repetition looks at again (message_backup_skipped)
%% waiting_after, last_index: see message_backup_delayed
-define(TALLY, #{position => 0, ahead => [], sending => 0, added => 0, waiting => 0, uncertain => 0,
                 waiting_after => never, last_index => -1}).

%% `occupied`: appending could push live messages out of the queue.
state(QName) ->
    Q = lookup(QName),
    IsStream = amqqueue:get_type(Q) =:= rabbit_stream_queue,
    Drops = IsStream orelse lists:member(<<"drop-head">>, overflows(Q)),
    {Messages, Consumers} = try counts(amqqueue:get_type(Q), Q) catch _:_ -> {null, null} end,
    {Backup, Count} = latest(Q),
    #{backup => Backup, restored => Count, occupied => Drops andalso Messages =/= 0, is_stream => IsStream,
      messages => Messages, consumers => Consumers,
      restores => #{Key => maps:merge(maps:with([position, added, waiting], Tally),
                                      (message_backup_skipped:counts(Tally))#{uncertain => Uncertain + Sending})
                    || Key := #{uncertain := Uncertain, sending := Sending} = Tally <- tallies(Q)}}.

%% rabbit_amqqueue:stat/1 takes a replicated queue that does not answer for an empty one.
counts(rabbit_quorum_queue, Q) ->
    {ok, #{num_messages := Messages, num_consumers := Consumers}} = quorum_compat_queue:query(Q, overview),
    {Messages, Consumers};
counts(rabbit_stream_queue, Q) ->
    {case osiris:get_stats(amqqueue:get_pid(Q)) of #{last_chunk_id := Last} when Last < 0 -> 0; _ -> null end, null};
counts(_, Q) ->
    [{messages, Messages}, {consumers, Consumers}] = rabbit_amqqueue:info(Q, [messages, consumers]),
    {Messages, Consumers}.

%% Appends in a process of its own, which finishes the batch even if the client disconnects.
append(QName, Request, Actor) ->
    Append = fun() ->
                     try append_new(QName, parse(Request), Actor)
                     catch throw:Why -> {error, Why};
                           _:Reason:Stack ->
                               logger:error("Cannot restore messages into ~ts: ~0p",
                                            [rabbit_misc:rs(QName), message_backup_reader:cause(Reason, Stack)]),
                               {error, failed}
                     end
             end,
    {_, Ref} = spawn_monitor(
                 fun() -> exit({done, global:trans({{?MODULE, QName}, self()}, Append, rabbit_nodes:list_running())}) end),
    receive
        {'DOWN', Ref, _, _, {done, Result}} -> Result;
        {'DOWN', Ref, _, _, _} -> {error, failed}
    end.

parse(Request) ->
    try
        #{<<"backup">> := <<Key/binary>>, <<"first">> := First, <<"messages">> := Text} = Fields = rabbit_json:decode(Request),
        Origins = maps:get(<<"origins">>, Fields, []),
        Via = message_backup_text:unescape(maps:get(<<"via">>, Fields, none)),
        true = is_integer(First) andalso is_list(Origins) andalso (Via =:= none orelse delayed_exchange_queue:is_delay_queue(Via)),
        #{key => Key, first => First, messages => messages(base64:decode(Text)),
          running => maps:get(<<"running">>, Fields, false) =:= true, origins => Origins, via => Via,
          was_empty => maps:get(<<"was_empty">>, Fields, false) =:= true,
          shares => maps:get(<<"shares">>, Fields, none), skip_unrouted => maps:get(<<"skip_unrouted">>, Fields, false) =:= true}
    catch _:_ -> throw(invalid_messages)
    end.

messages(Bytes) -> message_backup_terms:messages(Bytes).

append_new(QName, #{first := First, messages := Messages, via := Via, key := Key} = Request, Actor) ->
    First =:= 0 andalso quorum_compat_overflow:reconcile_queue(lookup(QName)),
    Q = lookup(QName),
    Into = case Via of none -> Q; _ -> lookup(rabbit_misc:r(QName, queue, Via)) end,
    admit(Q, Request),
    #{position := Done, ahead := Ahead} = Tally = tally(Q, Into, Request),
    First =< Done orelse throw(earlier_messages_are_missing),
    IsStream = amqqueue:get_type(Into) =:= rabbit_stream_queue,
    Open = [{Number, case IsStream of true -> Message; false -> message_backup_stream:as_message(Message) end}
            || {Number, Message} <- lists:enumerate(First, Messages),
               Number >= Done orelse message_backup_skipped:has(Number, Tally), not lists:member(Number, Ahead)],
    Shares = shares(Q, Request),
    Fates = case delayed_exchange_queue:is_delay_queue(amqqueue:get_name(Into)) of
                true -> delayed_fates(Open, Into, QName, Tally, Shares, Request);
                false -> [{Number, {add, Message}} || {Number, Message} <- Open]
            end,
    New = [{Number, Message} || {Number, {add, Message}} <- Fates],
    {Limit, Fitting, Excess} = case IsStream orelse New =:= [] of true -> {applies, New, []}; false -> limit(Q, Into, New, Request) end,
    Fitting =:= [] orelse save(QName, Request, Tally#{sending := length(Fitting)}),
    {Refused, Unconfirmed} = case lists:keymember(stream_entry, 1, [Message || {_, Message} <- Fitting]) of
                                 true -> {[], message_backup_stream:append(Into, Fitting, ?SILENCE)};
                                 false -> publish(Into, Fitting, Limit =:= applies)
                             end,
    Limit =:= paused andalso Unconfirmed =:= [] andalso quorum_compat_maxlen:resume(Into),
    Added = [Number || {Number, _} <- Fitting] -- (Refused ++ Unconfirmed),
    plugin_audit:add(restore, Actor, QName, #{backup => Key}, length(Added)),
    Failed = maps:from_keys(Excess ++ Refused ++ Unconfirmed, true),
    Position = max(Done, lists:min([First + length(Messages) | maps:keys(Failed)])),
    Settled = [Fate || {Number, _} = Fate <- Fates, Number < Position, not is_map_key(Number, Failed)],
    Counted = #{added => length(Added), uncertain => length(Unconfirmed),
                waiting => length([Number || {Number, waiting} <- Settled])},
    Next = Tally#{position := Position, ahead := [Number || Number <- Ahead ++ Added, Number >= Position],
                  last_index := case Added of [] -> map_get(last_index, Tally); _ -> message_backup_delayed:last_index(Q) end},
    save(QName, Request, maps:merge_with(fun(_, Before, More) -> Before + More end, message_backup_skipped:note(Settled, Next), Counted)),
    [settle_share(Share, maps:with(Added, maps:from_list(Fitting)), QName, Request) || Share <- Shares],
    Refused ++ Unconfirmed =:= [] orelse throw(queue_is_full_or_unavailable),
    Excess =:= [] orelse throw(queue_is_full),
    ok.

%% A worker of release 0.3 would deliver a message that is for one queue to all.
admit(Q, #{key := Key, running := IsRunning, via := Via}) ->
    IsRunning orelse Via =/= none orelse lists:member(element(1, latest(Q)), [null, Key])
        orelse throw(restored_from_another_backup),
    %% No restore may use up the space that a node needs to start, and to delete messages.
    [throw(resource_alarm) || {Alarm, _} <- rabbit_alarm:get_alarms(), IsRunning orelse is_disk_alarm(Alarm)],
    IsRunning andalso amqqueue:get_type(Q) =/= rabbit_stream_queue andalso vhost_budget:is_over(amqqueue:get_vhost(Q))
        andalso throw(over_budget),
    Via =/= none andalso
        lists:member({ok, non_existing}, erpc:multicall(rabbit_nodes:list_running(), code, which, [message_backup_delayed], 5000))
        andalso throw(older_plugin).

is_disk_alarm({resource_limit, disk, _}) -> true;
is_disk_alarm(_) -> false.

%% A message that a restore has skipped did not get into the delay queue with the others. It can wait there only if that
%% is still the queue that was backed up.
delayed_fates(Open, Into, QName, #{waiting_after := WaitingAfter} = Tally, Shares, #{origins := Origins} = Request) ->
    For = case Request of #{via := none, skip_unrouted := true} -> routed; #{via := none} -> all; _ -> QName end,
    Earlier = maps:with(Origins, tallies(Into)),
    Skipped = #{Number => true || {Number, _} <- Open, One <- [Tally | maps:values(Earlier)], message_backup_skipped:has(Number, One)},
    OriginalAfter = map_size(Skipped) > 0 andalso message_backup_delayed:waiting_after(Into, Origins -- maps:keys(Earlier)),
    [{Number, message_backup_delayed:fate(Message, amqqueue:get_name(Into), For,
                                          case Skipped of #{Number := _} -> OriginalAfter; _ -> WaitingAfter end,
                                          [Name || message_backup_skipped:has(Number, Tally), {Name, Share} <- Shares,
                                                   is_settled(Number, Share)])}
     || {Number, Message} <- Open].

%% ---- Shares. A skipped message can be added with its whole delay queue, or for one queue with `via`, but not by both ----

%% The queues for which this delay queue's messages were restored with `via`, each with its tally.
shares(_, #{shares := none}) -> [];
shares(DelayQueue, #{shares := Key}) ->
    [{amqqueue:get_name(Q), Tally} || Q <- rabbit_amqqueue:list(amqqueue:get_vhost(DelayQueue)), #{Key := Tally} <- [tallies(Q)],
                                      not delayed_exchange_queue:is_delay_queue(amqqueue:get_name(Q))].

is_settled(Number, #{position := Position} = Tally) -> Number < Position andalso not message_backup_skipped:has(Number, Tally).

%% Those of the added messages that are on their way to this queue no longer count as skipped there.
settle_share({QName, Tally}, Added, DelayQueue, #{shares := Key}) ->
    Served = lists:sort([{Number, served} || Number := Message <- Added, message_backup_skipped:has(Number, Tally),
                                             message_backup_delayed:reaches(Message, DelayQueue, QName)]),
    Change = fun(Q) ->
                     case amqqueue:get_options(Q) of
                         #{restores := #{Key := Now} = All} = Options ->
                             amqqueue:set_options(Q, Options#{restores := All#{Key := message_backup_skipped:note(Served, Now)}});
                         _ -> Q
                     end
             end,
    Served =:= [] orelse rabbit_amqqueue:update(QName, Change).

%% ---- Progress, in the queue's record. Release 0.3 knows only `restored`, the latest restore's key and position ----

lookup(QName) ->
    ok = plugin_metadata:catch_up(?SILENCE),
    case rabbit_amqqueue:lookup(QName) of {ok, Q} -> Q; _ -> throw(queue_not_found) end.

latest(Q) -> maps:get(restored, amqqueue:get_options(Q), {null, 0}).

tallies(Q) ->
    Tallies = maps:get(restores, amqqueue:get_options(Q), #{}),
    case latest(Q) of
        {null, _} -> Tallies;
        {Key, Position} ->
            #{position := Known, added := Added} = Tally = maps:get(Key, Tallies, ?TALLY),
            Tallies#{Key => Tally#{position := Position, added := Added + Position - Known}}
    end.

tally(Q, Into, #{key := Key, origins := Origins}) ->
    case tallies(Q) of
        #{Key := #{uncertain := Uncertain, sending := Sending} = Tally} -> Tally#{uncertain := Uncertain + Sending, sending := 0};
        _ -> maps:put(waiting_after, message_backup_delayed:waiting_after(Into, Origins), ?TALLY)
    end.

save(QName, #{key := Key, via := Via}, #{position := Position} = Tally) ->
    Latest = #{restored => {Key, Position} || Via =:= none},
    Change = fun(Q) -> amqqueue:set_options(Q, maps:merge(amqqueue:get_options(Q), Latest#{restores => (tallies(Q))#{Key => Tally}})) end,
    case rabbit_amqqueue:update(QName, Change) of
        not_found -> throw(queue_not_found);
        {error, _} -> throw(failed);
        _ -> true
    end.

%% ---- Limits. A quorum queue takes all that is sent before it says that it is full, and `drop-head` refuses nothing ----

%% Whether the limit `applies`, is `ignored` or is `paused`; the messages to append; and the numbers of the rest.
limit(Q, Into, New, #{running := IsRunning} = Request) ->
    maybe
        true ?= is_limited(Q, Into, Request),
        {Fitting, Excess} = fit(New, amqqueue:get_type(Into), room(Into), []),
        case Excess =/= [] andalso not IsRunning andalso quorum_compat_maxlen:pause(Into) of
            true -> {paused, New, []};
            false -> {applies, Fitting, Excess}
        end
    else
        false -> {ignored, New, []}
    end.

%% An empty queue may become as long again as it was, if that pushes nothing out. A classic queue cannot: it enforces its
%% limit by itself.
is_limited(_, Into, #{running := false}) -> not rejects(Into);
is_limited(Q, _, #{was_empty := true, via := none}) -> not (rejects(Q) andalso amqqueue:get_type(Q) =:= rabbit_quorum_queue);
is_limited(_, _, _) -> true.

-spec rejects(amqqueue:amqqueue()) -> boolean().
rejects(Q) ->
    Overflows = overflows(Q),
    lists:prefix([<<"reject-publish">>], Overflows) andalso not lists:member(<<"drop-head">>, Overflows).

%% The policies' value, which a quorum queue prefers, and then the argument. An exemption can let `drop-head` in the
%% argument win at any time (quorum_compat_overflow), and a quorum queue may only be waiting to switch to it.
overflows(Q) ->
    Arguments = [Value || {<<"x-overflow">>, _, Value} <- amqqueue:get_arguments(Q)],
    Coming = [<<"drop-head">> || amqqueue:get_type(Q) =:= rabbit_quorum_queue, quorum_compat_overflow:has_own_overflow(Q)],
    [rabbit_policy:get(<<"overflow">>, quorum_compat_overflow:as_asked(<<"overflow">>, Q)) | Arguments ++ Coming] -- [undefined].

%% A queue's free capacity: {Messages, Bytes, IsEmpty}.
room(Q) ->
    {Messages, Bytes} = used(amqqueue:get_type(Q), Q),
    Left = fun(Limit, Used) ->
                   case rabbit_queue_type_util:args_policy_lookup(Limit, fun erlang:min/2, Q) of
                       Most when is_integer(Most) -> Most - Used;
                       _ -> 1 bsl 62
                   end
           end,
    {Left(<<"max-length">>, Messages), Left(<<"max-length-bytes">>, Bytes), Messages =:= 0}.

%% Counts messages and bytes as is_over_limit/1 does (rabbit_fifo.erl).
used(rabbit_quorum_queue, Q) ->
    case quorum_compat_queue:query(Q, overview) of
        {ok, Overview} ->
            Sum = fun(Keys) -> lists:sum(maps:values(maps:with(Keys, Overview))) end,
            {Sum([num_ready_messages, num_delayed_messages, num_discarded, num_discard_checked_out]),
             Sum([enqueue_message_bytes, discard_message_bytes, discard_checkout_message_bytes])};
        _ -> throw(queue_is_full_or_unavailable)
    end;
used(_, Q) ->
    [{_, Messages}, {_, Bytes}] = rabbit_amqqueue:info(Q, [messages_ready, message_bytes_ready]),
    {Messages, Bytes}.

%% The first messages that fit, and the numbers of the rest. An empty queue is offered a message of any size, as by a client.
fit([{_, Message} = Numbered | Rest] = All, Type, {Messages, Bytes, IsEmpty}, Fitting) ->
    case counted_size(Type, Message) of
        Size when Messages > 0, Size =< Bytes orelse IsEmpty -> fit(Rest, Type, {Messages - 1, Bytes - Size, false}, [Numbered | Fitting]);
        _ -> {lists:reverse(Fitting), [Number || {Number, _} <- All]}
    end;
fit([], _, _, Fitting) -> {lists:reverse(Fitting), []}.

%% A classic queue counts only bodies (will_overflow/2, rabbit_amqqueue_process.erl).
counted_size(rabbit_classic_queue, Message) -> element(2, mc:size(Message));
counted_size(_, Message) -> delayed_exchange_message:size(Message).

%% ---- Publishing ----

%% Returns the numbers that were refused, and those that got no answer.
publish(Q, New, IsLimited) ->
    {Client, Open, Full} = lists:foldl(fun(Numbered, Acc) -> publish(Q, Numbered, IsLimited, Acc) end,
                                       {delayed_exchange_client:client(), maps:from_list(New), []}, New),
    confirms(Client, maps:without(Full, Open), Full).

%% A full quorum queue's backup exceeds its limit, which unacknowledged messages do not count toward. Only the queue's
%% client enforces the limit, so without IsLimited the rest goes to the queue directly. A message that RabbitMQ 4.4 has
%% delayed keeps its time on either way, because that is among its stored annotations.
publish(_, {Number, _}, _, {Client, Open, [_ | _] = Full}) -> {Client, Open, [Number | Full]};
publish(Q, {Number, Message}, IsLimited, {Client0, Open, []}) ->
    {ok, Client, Actions} = rabbit_queue_type:deliver([Q], Message, #{correlation => Number}, Client0),
    case lists:keymember(rejected, 1, Actions) andalso {rejected, IsLimited} of
        false -> {Client, Open, []};
        {rejected, true} -> {Client, Open, [Number]};
        {rejected, false} ->
            {ok, _} = quorum_compat_queue:command(Q, {enqueue, Message}),
            {Client, maps:remove(Number, Open), []}
    end.

confirms(_, Open, Refused) when map_size(Open) =:= 0 -> {Refused, []};
confirms(Client0, Open, Refused) ->
    receive
        {'$gen_cast', {queue_event, _, _} = Event} ->
            {ok, Client, News} = delayed_exchange_client:hear(Event, Client0),
            confirms(Client, maps:without([N || {_, Numbers} <- News, N <- Numbers], Open),
                     [N || {refused, Numbers} <- News, N <- Numbers] ++ Refused)
    after ?SILENCE -> {Refused, maps:keys(Open)}
    end.
