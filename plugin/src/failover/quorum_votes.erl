%% Keeps votes fast on a busy node.
%%
%% All replicas store their votes and their applied index in one DETS file, with several file operations each. The index
%% changes with every message, so a vote waits until those of all busy queues are written, several times over. With 100
%% queues and saturated CPUs that outlasts Ra's election timeout, and a queue that loses its leader never elects another.
-module(quorum_votes).
-export([prioritize/0, handle_batch/3, terminate/3]).

%% Milliseconds for a call, and for which an applied index is held back.
-define(TIMEOUT, 5000).
-define(HOLD, 5000).
%% Deletes a record that does not exist, which is harmless even if the guards are unloaded before it arrives.
-define(RELEASE, {delete, <<"quorum_votes">>}).

%% Only the applied index waits, never a term or a vote. Ra neither awaits nor syncs that index: after the broker crashes,
%% a replica applies the later entries of its log again. The metadata store has a file of its own, and is left alone.
handle_batch(Handle, Commands, State) when is_list(Commands) ->
    Before = held(),
    {Now, Held} = case whereis(ra_log_meta) =:= self() andalso plugin_parts:runs(?MODULE) of
                      true -> hold(Commands, Before, []);
                      false -> {maps:values(Before) ++ Commands, #{}}
                  end,
    put(?MODULE, Held),
    Held =:= #{} orelse release_later(),
    Result = Handle(Now, State),
    [remember(Id, Index) || {cast, {store, Id, last_applied, Index}} = Command <- Commands, Command =:= maps:get(Id, Held, none)],
    Result;
handle_batch(Handle, Other, State) -> Handle(Other, State).

%% Only the write to the file waits. A replica that restarts reads its index from this table, and would repeat the effects
%% of later entries, such as dead letters. A row of another layout is put back.
remember(Id, Index) ->
    try
        [{_, _, _, _} = Row] = ets:lookup(ra_log_meta, Id),
        ets:insert(ra_log_meta, setelement(4, Row, Index)),
        Read = try ra_log_meta:fetch(ra_log_meta, Id, last_applied) catch error:_ -> unknown end,
        Read =:= Index orelse ets:insert(ra_log_meta, Row)
    catch error:_ -> false
    end.

terminate(Terminate, Reason, State) ->
    catch ra_log_meta:handle_batch([{cast, ?RELEASE}], State),
    Terminate(Reason, State).

held() -> case get(?MODULE) of undefined -> #{}; Held -> Held end.

%% Returns the commands to run now, and each replica's latest index. One replica's commands keep their order.
hold([], Held, Now) -> {lists:reverse(Now), Held};
hold([{cast, {store, Id, last_applied, _}} = Command | Rest], Held, Now) -> hold(Rest, Held#{Id => Command}, Now);
hold([{call, _, {store, Id, _, _}} = Command | Rest], Held, Now) -> after_own(Id, Command, Rest, Held, Now);
hold([{cast, {store, Id, _, _}} = Command | Rest], Held, Now) -> after_own(Id, Command, Rest, Held, Now);
hold([{call, _, {delete, Id}} = Command | Rest], Held, Now) -> after_own(Id, Command, Rest, Held, Now);
hold([{cast, {delete, Id} = Delete} = Command | Rest], Held, Now) when Delete =/= ?RELEASE ->
    after_own(Id, Command, Rest, Held, Now);
hold([Command | Rest], Held, Now) -> hold(Rest, #{}, [Command | maps:values(Held)] ++ Now).

after_own(Id, Command, Rest, Held, Now) ->
    hold(Rest, maps:remove(Id, Held), [Command | maps:values(maps:with([Id], Held))] ++ Now).

release_later() ->
    Timer = get({?MODULE, timer}),
    is_reference(Timer) andalso is_integer(erlang:read_timer(Timer))
        orelse put({?MODULE, timer}, erlang:send_after(?HOLD, self(), {'$gen_cast', ?RELEASE})).

%% After every operation, the file's process queues behind the busy replicas. It mostly waits for I/O, so it starves none.
%% Repeat it, because Ra can reopen the file. A process can only set its own priority.
prioritize() ->
    try
        Pid = dets_server:get_pid(ra_log_meta),
        process_info(Pid, priority) =:= {priority, normal}
            andalso sys:replace_state(Pid, fun(State) -> process_flag(priority, high), State end, ?TIMEOUT),
        ok
    catch _:_ -> ok % the log is stopped or stalled
    end.
