%% Selects dead letters, and shows, replays or deletes them.
%%
%% It reads the queue's log as a backup does. So looking delivers nothing, and the order is that of arrival, whatever the
%% priorities and whatever was requeued. A replayed letter is removed only after its own queue has confirmed it.
-module(dead_letters_sweep).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([run/2]).

%% WINDOW, messaging/queue_pages.py
-define(PREVIEWS, 200).
%% Bytes of the fingerprints that one command deletes.
-define(DELETED_AT_ONCE, (16 * 256)).

%% `origin` and `reason` are filters, unless they are empty. Without `apply`, nothing changes. `force` ignores TTLs.
%% `expect` is empty, or an earlier outcome's `selection`: nothing is deleted unless the letters are the same.
%% `ids` is a filter too. A replay needs `user`. What `actor` reads or changes is audited.
-type request() :: #{queue := rabbit_amqqueue:name(), act := look | replay | delete, apply := boolean(), force := boolean(),
                     origin := binary(), reason := binary(), limit := pos_integer() | null, expect := binary(),
                     ids => [binary()], user => #user{}, actor => plugin_audit:actor()}.

%% Letters are counted by their queue and reason, and by the queue that a replay sends them to.
-type group() :: {Origin :: {binary(), binary()}, Target :: binary()}.

-record(sweep, {request :: request(),
                client :: pid(),
                hold :: dead_letters_hold:hold() | undefined,
                %% The letters that have been removed, which an interrupted sweep must audit too.
                removed = counters:new(1, []) :: counters:counters_ref(),
                selected = 0 :: non_neg_integer(),
                previews = [] :: [map()],
                %% The queues of which a replay has previewed a letter.
                sampled = #{} :: #{binary() => true},
                %% The fingerprints of the letters to delete, by origin. One binary each keeps a million of them small.
                doomed = #{} :: #{{binary(), binary()} => binary()},
                targets = #{} :: #{binary() => dead_letters_target:target()},
                forwardings = #{} :: #{binary() => dead_letters_retry:forwarding()},
                fates = #{} :: #{{group(), atom()} => non_neg_integer()}}).

%% Needs a process of its own. It stops once Client has ended.
-spec run(request(), Client :: pid()) -> map().
run(#{queue := QName} = Request, Client) ->
    try
        case quorum_compat_queue:lookup(QName) of
            {ok, Q} -> alone(Request, fun() -> sweep(Q, #sweep{request = Request, client = Client}) end);
            none -> #{error => unsupported}
        end
    catch throw:Why -> #{error => Why};
          _:Reason:Stack ->
              logger:warning("Cannot go through the dead letters of ~ts: ~0p",
                             [rabbit_misc:rs(QName), message_backup_reader:cause(Reason, Stack)]),
              #{error => failed}
    end.

%% Two at once would each hold letters that the other has selected. The retries outlast one that was just interrupted.
alone(#{apply := false}, Sweep) -> Sweep();
alone(#{queue := QName}, Sweep) ->
    case global:trans({{?MODULE, QName}, self()}, Sweep, rabbit_nodes:list_running(), 5) of
        aborted -> #{error => in_use};
        Outcome -> Outcome
    end.

sweep(Q, #sweep{request = #{act := Act, apply := Apply}} = Start) ->
    {{_, Ranges}, _} = read(Q, live, Start),
    Hold = case Apply of true -> dead_letters_hold:open(Q, fun() -> require_client(Start) end); false -> undefined end,

    try
        {_, #sweep{doomed = Doomed} = Read} = read(Q, {copy, Ranges}, Start#sweep{hold = Hold}),
        Selection = selection(Read),
        #sweep{previews = Previews, targets = Targets} = Swept = maps:fold(fun delete/3, Read, Doomed),

        Remaining = case Apply of true -> dead_letters_hold:remaining(Swept#sweep.hold); false -> [] end,
        #sweep{fates = Fates} = count([{Group, done} || Group <- Remaining], -1, Swept),

        audit(read, length(Previews), Start),
        #{waiting => lists:sum([To - From + 1 || {From, To} <- Ranges]), selection => Selection,
          previews => lists:reverse(Previews), taken_back => length(Remaining),
          paced => [Name || Name := Target <- Targets, dead_letters_target:is_paced(Target)],
          fates => [#{queue => Queue, reason => Reason, target => To, fate => Fate, count => Count}
                    || {{{Queue, Reason}, To}, Fate} := Count <- Fates, Count > 0]}
    after
        audit(case Act of delete -> purge; _ -> Act end, counters:get(Start#sweep.removed, 1), Start),
        case Apply of true -> dead_letters_hold:close(Hold); false -> ok end
    end.

audit(Action, Count, #sweep{request = #{actor := Actor, queue := QName}}) when Count > 0 ->
    plugin_audit:record(Action, Actor, QName, #{count => Count});
audit(_, _, _) ->
    ok.

%% ---- Selecting ----

read(Q, Request, Sweep) ->
    {Reader, _} = spawn_monitor(message_backup_reader:node_of(Q), message_backup_reader, run, [Q, none, Request, self()]),
    batches(Reader, Sweep).

%% The reader ends with this process.
batches(_, #sweep{selected = Limit, request = #{limit := Limit}} = Sweep) -> {complete, Sweep};
batches(Reader, Sweep) ->
    require_client(Sweep),
    receive
        {batch, Reader, _, Data} ->
            Reader ! continue,
            batches(Reader, select([binary_to_term(Term) || <<Size:32, Term:Size/binary>> <= Data], Sweep));
        {gone, Reader, _} -> batches(Reader, Sweep);
        {'DOWN', _, process, Reader, {done, Result}} -> {Result, Sweep};
        {'DOWN', _, process, Reader, {state_is_of_another_rabbitmq_series, _}} when Sweep#sweep.selected =:= 0 -> throw(unsupported);
        {'DOWN', _, process, Reader, Cause} -> error(Cause)
    end.

require_client(#sweep{client = Client}) ->
    case is_process_alive(Client) of
        true -> ok;
        false -> throw(abandoned)
    end.

select(Messages, #sweep{request = #{act := Act, origin := From, reason := For} = Request, selected = Before} = Sweep0) ->
    Matching = [{Origin, Msg} || Msg <- Messages, {Queue, Reason} = Origin <- [dead_letters_message:origin(Msg)],
                                 lists:member(From, [<<>>, Queue]), lists:member(For, [<<>>, Reason]), has_id(Msg, Request)],
    case Act of
        look ->
            {Letters, Sweep} = within_limit(Matching, Sweep0),
            lists:foldl(fun preview/2, Sweep, lists:sublist(Letters, max(0, ?PREVIEWS - Before)));
        delete ->
            {Letters, Sweep} = within_limit(Matching, Sweep0),
            lists:foldl(fun doom/2, Sweep, Letters);
        replay ->
            {Letters, Sweep} = lists:foldl(fun address/2, {[], Sweep0}, Matching),
            maps:fold(fun replay/3, Sweep, maps:groups_from_list(fun({{_, Queues}, _, _}) -> Queues end, lists:reverse(Letters)))
    end.

has_id(Msg, #{ids := [_ | _] = Ids}) -> lists:any(fun(Id) -> inspect_message:has_own_id(Msg, Id) end, Ids);
has_id(_, _) -> true.

within_limit(Matching, #sweep{request = #{limit := Limit}, selected = Before} = Sweep) ->
    Letters = case Limit of null -> Matching; _ -> lists:sublist(Matching, Limit - Before) end,
    {Letters, Sweep#sweep{selected = Before + length(Letters)}}.

preview({{Queue, Reason}, Msg}, #sweep{previews = Previews} = Sweep) ->
    Content = try dead_letters_message:preview(Msg) catch _:_ -> #{properties => <<>>, payload => <<>>} end,
    Sweep#sweep{previews = [Content#{queue => Queue, reason => Reason} | Previews]}.

count(Outcomes, Sweep) -> count(Outcomes, 1, Sweep).

count(Outcomes, Step, #sweep{fates = Fates} = Sweep) ->
    Sweep#sweep{fates = lists:foldl(fun(Key, Sums) -> Sums#{Key => maps:get(Key, Sums, 0) + Step} end, Fates, Outcomes)}.

remove(Letters, Hold, #sweep{removed = Removed}) ->
    counters:add(Removed, 1, length(Letters)),
    dead_letters_hold:remove(Letters, Hold).

%% ---- Deleting ----

doom({Origin, Msg}, #sweep{doomed = Doomed} = Sweep) ->
    Sweep#sweep{doomed = Doomed#{Origin => <<(maps:get(Origin, Doomed, <<>>))/binary, (dead_letters_message:fingerprint(Msg))/binary>>}}.

selection(#sweep{doomed = Doomed, request = #{expect := Expected}}) ->
    Digest = crypto:hash(sha256, lists:sort(maps:values(Doomed))),
    case binary:encode_hex(binary_part(Digest, 0, 6), lowercase) of
        Selection when Expected =:= <<>>; Expected =:= Selection -> Selection;
        _ -> throw(changed)
    end.

delete(Origin, <<Some:?DELETED_AT_ONCE/binary, Rest/binary>>, Sweep) when Rest =/= <<>> ->
    delete(Origin, Rest, delete(Origin, Some, Sweep));
delete(Origin, Fingerprints, #sweep{request = #{apply := false}} = Sweep) ->
    count([{{Origin, <<>>}, done} || <<_:16/binary>> <= Fingerprints], Sweep);
delete(Origin, Fingerprints, #sweep{hold = Hold0} = Sweep) ->
    {Taken, Hold1} = dead_letters_hold:take([One || <<One:16/binary>> <= Fingerprints], Hold0),
    require_client(Sweep),

    Group = {Origin, <<>>},
    {Held, Elsewhere} = lists:partition(fun(One) -> One =/= elsewhere end, Taken),
    Hold = remove([{One, Group} || One <- Held], Hold1, Sweep),
    count([{Group, done} || _ <- Held] ++ [{Group, elsewhere} || _ <- Elsewhere], Sweep#sweep{hold = Hold}).

%% ---- Replaying ----

%% Collects {{Origin, Queues}, Letter, the message to send}. A letter without a queue would use up the limit of every replay.
address(_, {_, #sweep{selected = Limit, request = #{limit := Limit}}} = Enough) -> Enough;
address({Origin, Letter}, {Letters, Sweep0}) ->
    {Queues, Msg, Sweep1} = destinations(Origin, Letter, Sweep0),
    #sweep{targets = Targets, selected = Selected} = Sweep = lists:foldl(fun with_target/2, Sweep1, Queues),
    Absent = [{To, Target} || To := Target <- maps:with(Queues, Targets), lists:member(Target, [no_origin, missing])],
    #{user := User, queue := #resource{virtual_host = VHost}} = Sweep#sweep.request,
    IsAllowed = dead_letters_access:may_replay(User, VHost, Origin, Msg),

    case {Queues, Absent} of
        _ when not IsAllowed -> {Letters, count([{{Origin, element(1, Origin)}, forbidden}], Sweep)};
        {[], _} -> {Letters, count([{{Origin, element(1, Origin)}, no_route}], Sweep)};
        {_, [{To, Obstacle} | _]} -> {Letters, count([{{Origin, To}, Obstacle}], Sweep)};
        _ -> {[{{Origin, Queues}, Letter, Msg} | Letters], sample(Origin, Letter, Sweep#sweep{selected = Selected + 1})}
    end.

%% From each queue's first rejected letter, the client can tell a framework that has retried the message itself.
sample({Queue, <<"rejected">>} = Origin, Letter, #sweep{sampled = Sampled} = Sweep) when not is_map_key(Queue, Sampled) ->
    preview({Origin, Letter}, Sweep#sweep{sampled = Sampled#{Queue => true}});
sample(_, _, Sweep) -> Sweep.

%% A delayed message that had no route is routed now. Every other letter is for one queue.
destinations({Queue, _} = Origin, Letter, #sweep{request = #{queue := QName}} = Sweep0) ->
    case delayed_exchange_unroutable:is_origin(Origin) of
        true ->
            Msg = dead_letters_message:revived(Letter),
            case delayed_exchange_unroutable:routes(QName#resource{name = Queue}, Msg) of
                unknown -> error(metadata_store_unavailable);
                Queues -> {Queues, Msg, Sweep0}
            end;
        false ->
            {{To, Msg}, Sweep} = destination(Origin, Letter, Sweep0),
            {[To], Msg, Sweep}
    end.

%% The queue's name is empty for a letter that would block a wait queue.
destination({Queue, Reason}, Letter, #sweep{request = #{queue := QName, force := Force}, forwardings = Known} = Sweep)
  when Reason =:= <<"expired">>; Reason =:= <<"maxlen">> ->
    Forwarding = case Known of
                     #{Queue := Found} -> Found;
                     _ -> dead_letters_retry:forwarding(rabbit_misc:r(QName, queue, Queue), Force)
                 end,

    MayBeParked = Reason =:= <<"expired">> andalso dead_letters_message:was_published(Letter),
    Destination = case {MayBeParked andalso dead_letters_retry:next(Letter, Forwarding),
                        dead_letters_retry:would_block(Letter, Forwarding)} of
                      {{To, _} = Next, _} when To =/= Queue, To =/= QName#resource.name -> Next;
                      {_, true} -> {<<>>, dead_letters_message:revived(Letter)};
                      {_, false} -> {Queue, dead_letters_message:revived(Letter)}
                  end,
    {Destination, Sweep#sweep{forwardings = Known#{Queue => Forwarding}}};
destination({Queue, _}, Letter, Sweep) -> {{Queue, dead_letters_message:revived(Letter)}, Sweep}.

with_target(Queue, #sweep{targets = Targets} = Sweep) when is_map_key(Queue, Targets) -> Sweep;
with_target(Queue, #sweep{request = #{queue := QName, force := Force}, targets = Targets} = Sweep) ->
    Sweep#sweep{targets = Targets#{Queue => dead_letters_target:open(rabbit_misc:r(QName, queue, Queue), Force)}}.

replay(_, [], Sweep) -> Sweep;
replay(Queues, Letters, #sweep{targets = Targets} = Sweep0) ->
    Own0 = maps:with(Queues, Targets),
    {Now, Later} = case lists:any(fun dead_letters_target:is_paced/1, maps:values(Own0)) of
                       true -> lists:split(1, Letters);
                       false -> {Letters, []}
                   end,

    {Own, Sweep} = move(Now, Own0, Sweep0),
    replay(Queues, Later, Sweep#sweep{targets = maps:merge(Targets, Own)}).

move(Letters, Targets, #sweep{request = #{apply := Apply}} = Sweep) ->
    IsBlocked = lists:any(fun is_atom/1, maps:values(Targets)),
    case Apply andalso not IsBlocked of
        true -> send(Letters, Targets, Sweep);
        false -> plan(Letters, Targets, Sweep)
    end.

plan(Letters, Targets0, Sweep) ->
    {Fates, Targets} = dead_letters_fanout:admit([Msg || {_, _, Msg} <- Letters], Targets0),
    {Targets, count([{{Origin, To}, Fate} || {{{Origin, _}, _, _}, {To, Fate}} <- lists:zip(Letters, Fates)], Sweep)}.

send(Letters, Targets0, #sweep{hold = Hold0} = Sweep) ->
    {Taken, Hold1} = dead_letters_hold:take([dead_letters_message:fingerprint(Letter) || {_, Letter, _} <- Letters], Hold0),
    {Held, Elsewhere} = lists:partition(fun({One, _}) -> One =/= elsewhere end, lists:zip(Taken, Letters)),
    require_client(Sweep),

    {Fates, Targets} = dead_letters_fanout:send([Msg || {_, {_, _, Msg}} <- Held], Targets0),
    Sent = [{One, {Origin, To}, Fate} || {{One, {{Origin, _}, _, _}}, {To, Fate}} <- lists:zip(Held, Fates)],
    Hold = remove([{One, Group} || {One, Group, done} <- Sent], Hold1, Sweep),

    Outcomes = [{Group, Fate} || {_, Group, Fate} <- Sent]
               ++ [{{Origin, To}, elsewhere} || {_, {{Origin, [To | _]}, _, _}} <- Elsewhere],
    {Targets, count(Outcomes, Sweep#sweep{hold = Hold})}.
