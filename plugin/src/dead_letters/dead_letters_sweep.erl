%% Selects dead letters, and shows, replays or deletes them.
%%
%% It reads the queue's log as a backup does. So looking delivers nothing, and the order is that of arrival, whatever the
%% priorities and whatever was requeued. A replayed letter is removed only after its own queue has confirmed it.
-module(dead_letters_sweep).
-export([run/2]).

%% WINDOW, messaging/queue_pages.py
-define(PREVIEWS, 200).
%% Bytes of the fingerprints that one command deletes.
-define(DELETED_AT_ONCE, (16 * 256)).

%% `origin` and `reason` are filters, unless they are empty. Without `apply`, nothing changes. `force` ignores TTLs.
%% `expect` is empty, or an earlier outcome's `selection`: nothing is deleted unless the letters are the same.
-type request() :: #{queue := rabbit_amqqueue:name(), act := look | replay | delete, apply := boolean(), force := boolean(),
                     origin := binary(), reason := binary(), limit := pos_integer() | null, expect := binary()}.

-record(sweep, {request :: request(),
                client :: pid(),
                hold :: dead_letters_hold:hold() | undefined,
                selected = 0 :: non_neg_integer(),
                previews = [] :: [map()],
                %% The fingerprints of the letters to delete, by origin. One binary each keeps a million of them small.
                doomed = #{} :: #{{binary(), binary()} => binary()},
                targets = #{} :: #{binary() => dead_letters_target:target()},
                fates = #{} :: #{{{binary(), binary()}, atom()} => pos_integer()}}).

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

sweep(Q, #sweep{request = #{apply := Apply}} = Start) ->
    {{_, Ranges}, _} = read(Q, live, Start),
    Hold = case Apply of true -> dead_letters_hold:open(Q); false -> undefined end,

    try
        {_, #sweep{doomed = Doomed} = Read} = read(Q, {copy, Ranges}, Start#sweep{hold = Hold}),
        Selection = selection(Read),
        #sweep{fates = Fates, previews = Previews, targets = Targets} = maps:fold(fun delete/3, Read, Doomed),

        #{waiting => lists:sum([To - From + 1 || {From, To} <- Ranges]), selection => Selection,
          previews => lists:reverse(Previews),
          paced => [Name || Name := Target <- Targets, dead_letters_target:is_paced(Target)],
          fates => [#{queue => Queue, reason => Reason, fate => Fate, count => Count} || {{Queue, Reason}, Fate} := Count <- Fates]}
    after
        case Apply of true -> dead_letters_hold:close(Hold); false -> ok end
    end.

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

select(Messages, #sweep{request = #{act := Act, origin := From, reason := For, limit := Limit}, selected = Before} = Sweep0) ->
    Matching = [{Origin, Msg} || Msg <- Messages, {Queue, Reason} = Origin <- [dead_letters_message:origin(Msg)],
                                 lists:member(From, [<<>>, Queue]), lists:member(For, [<<>>, Reason])],
    Letters = case Limit of null -> Matching; _ -> lists:sublist(Matching, Limit - Before) end,
    Sweep = Sweep0#sweep{selected = Before + length(Letters)},

    case Act of
        look -> lists:foldl(fun preview/2, Sweep, lists:sublist(Letters, max(0, ?PREVIEWS - Before)));
        delete -> lists:foldl(fun doom/2, Sweep, Letters);
        replay -> maps:fold(fun replay/3, Sweep, maps:groups_from_list(fun({{Queue, _}, _}) -> Queue end, Letters))
    end.

preview({{Queue, Reason}, Msg}, #sweep{previews = Previews} = Sweep) ->
    Content = try dead_letters_message:preview(Msg) catch _:_ -> #{properties => <<>>, payload => <<>>} end,
    Sweep#sweep{previews = [Content#{queue => Queue, reason => Reason} | Previews]}.

count(Outcomes, #sweep{fates = Fates} = Sweep) ->
    Sweep#sweep{fates = lists:foldl(fun(Key, Sums) -> Sums#{Key => maps:get(Key, Sums, 0) + 1} end, Fates, Outcomes)}.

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
    count([{Origin, done} || <<_:16/binary>> <= Fingerprints], Sweep);
delete(Origin, Fingerprints, #sweep{hold = Hold0} = Sweep) ->
    {Ids, Hold} = lists:mapfoldl(fun dead_letters_hold:take/2, Hold0, [One || <<One:16/binary>> <= Fingerprints]),
    require_client(Sweep),

    {Held, Elsewhere} = lists:partition(fun is_integer/1, Ids),
    dead_letters_hold:remove(Held, Hold),
    count([{Origin, done} || _ <- Held] ++ [{Origin, elsewhere} || _ <- Elsewhere], Sweep#sweep{hold = Hold}).

%% ---- Replaying ----

replay(_, [], Sweep) -> Sweep;
replay(Queue, Letters, #sweep{request = #{queue := QName, force := Force}, targets = Targets} = Sweep0) ->
    Target0 = case Targets of
                  #{Queue := Known} -> Known;
                  _ -> dead_letters_target:open(rabbit_misc:r(QName, queue, Queue), Force)
              end,
    {Now, Later} = case dead_letters_target:is_paced(Target0) of
                       true -> lists:split(1, Letters);
                       false -> {Letters, []}
                   end,

    {Target, Sweep} = move(Now, Target0, Sweep0),
    replay(Queue, Later, Sweep#sweep{targets = Targets#{Queue => Target}}).

move(Letters, Target0, #sweep{request = #{apply := Apply}} = Sweep) when not Apply; is_atom(Target0) ->
    {Origins, Messages} = lists:unzip(Letters),
    {Fates, Target} = lists:mapfoldl(fun dead_letters_target:admit/2, Target0, lists:map(fun dead_letters_message:revived/1, Messages)),
    {Target, count(lists:zip(Origins, Fates), Sweep)};
move(Letters, Target0, #sweep{hold = Hold0} = Sweep) ->
    {Ids, Hold} = lists:mapfoldl(fun dead_letters_hold:take/2, Hold0, [dead_letters_message:fingerprint(Msg) || {_, Msg} <- Letters]),
    {Held, Elsewhere} = lists:partition(fun({Id, _}) -> is_integer(Id) end, lists:zip(Ids, Letters)),
    require_client(Sweep),

    {Fates, Target} = dead_letters_target:send([dead_letters_message:revived(Msg) || {_, {_, Msg}} <- Held], Target0),
    Sent = lists:zip(Held, Fates),
    dead_letters_hold:remove([Id || {{Id, _}, done} <- Sent], Hold),

    Outcomes = [{Origin, Fate} || {{_, {Origin, _}}, Fate} <- Sent] ++ [{Origin, elsewhere} || {_, {Origin, _}} <- Elsewhere],
    {Target, count(Outcomes, Sweep#sweep{hold = Hold})}.
