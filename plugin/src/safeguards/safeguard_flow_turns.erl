%% Counts the bytes that this node's publishers have in transit, and gives turns in order of arrival while
%% there is room (safeguard_flow). Teams do not wait for one another.
%%
%% Bytes count from their turn until the publisher has handled them, and then until each quorum queue has answered. Every
%% count also ends by itself, and nobody waits while this process is down, so a lost answer cannot stall a publisher.
-module(safeguard_flow_turns).
-behaviour(gen_server).
-export([try_take/3, take/4, handed_over/3, give_back/1, enqueued/4, answered/1]).
-export([start_link/0, init/1, handle_call/3, handle_cast/2, handle_info/2]).

%% With an underscore, it could be a quorum queue's internal name.
-define(SERVER, 'flow-turns').

%% Bytes from which a team or a publisher waits. Another team's message can wait for those of all three nodes to be stored.
%% At a round trip of 50 ms, they allow 160 and 80 MiB/s.
-define(OF_TEAM, 8388608).
-define(OF_PUBLISHER, 4194304).
%% Bytes from which a slow team waits (safeguard_flow_pace). EFS with 64 MiB/s stores those of three nodes in 0.3 s.
-define(OF_SLOW_TEAM, 2097152).
%% The most bytes of a light turn, which those for messages of up to 96 KiB are. It need not wait behind a silent queue or
%% slow clients: it leaves the line if all of its publisher's earlier bytes are answered within these milliseconds.
-define(LIGHT, 131072).
-define(PROMPT, 250).
%% Otherwise, so many of a team's publishers at a time may pass with that little in transit. More would let a flood pass, and
%% starve the line.
-define(PASSING, 8).
%% The most bytes that one message counts, so that the next one can be read while the last is stored.
-define(HEAVIEST, 3145728).
%% Milliseconds for which a turn is kept for a message that has not been read. A slow client thus delays no other for long.
-define(RESERVED, 250).
%% Milliseconds after which unanswered bytes are overdue, and after which they are forgotten. Overdue ones count only for
%% their publisher, so that a queue without a leader does not stop the team's other queues.
-define(OVERDUE, 5000).
-define(FORGOTTEN, 30000).

%% A virtual host. With `unknown`, it is that of the publisher's last queue.
-type team() :: binary() | unknown.
-export_type([team/0]).

-record(count, {bytes :: pos_integer(), timer :: reference(), is_overdue = false :: boolean()}).
%% Until its team is known, a publisher is a team of its own. A prompt one's bytes do not count for its team, or enough of
%% those would keep the room full, and the line would never move.
-record(publisher, {team :: binary() | pid(), counts = #{} :: #{term() => #count{}},
                    bytes = 0 :: non_neg_integer(), overdue = 0 :: non_neg_integer(), is_prompt = false :: boolean()}).
-record(waiter, {from :: gen_server:from(), publisher :: pid(), bytes :: pos_integer(), since :: integer()}).
-record(state, {publishers = #{} :: #{pid() => #publisher{}},
                bytes = #{} :: #{binary() | pid() => pos_integer()},
                lines = #{} :: #{binary() | pid() => [#waiter{}, ...]},
                passing = #{} :: #{binary() | pid() => [pid(), ...]}}).

%% ---- In a feeder ----

-spec try_take(team(), pid(), pos_integer()) -> go | full.
try_take(Team, Publisher, Bytes) -> call({try_take, Team, Publisher, Bytes}, ?OVERDUE).

-spec take(team(), pid(), pos_integer(), timeout()) -> go.
take(Team, Publisher, Bytes, Timeout) -> call({take, Team, Publisher, Bytes}, Timeout).

call(Request, Timeout) -> try gen_server:call(?SERVER, Request, Timeout) catch exit:_ -> go end.

%% Call it after the message was sent to the publisher. That answers the request, which must change nothing, in its order.
-spec handed_over(pid(), pos_integer(), term()) -> ok.
handed_over(Publisher, Bytes, Request) ->
    case whereis(?SERVER) of
        undefined ->
            ok;
        Server ->
            Key = make_ref(),
            gen_server:cast(Server, {handed_over, Publisher, Key, Bytes}),
            Publisher ! {'$gen_call', {Server, {handled, Publisher, Key}}, Request},
            ok
    end.

%% Frees the room of a turn whose message cannot be read now. That still counts once it is handed over.
-spec give_back(pid()) -> ok.
give_back(Publisher) -> gen_server:cast(?SERVER, {answered, Publisher, [turn]}).

%% ---- In a publisher ----

%% It has no effect in a process that takes no turns, such as a dead-letter worker, because nothing would slow that down.
-spec enqueued(binary(), term(), pos_integer(), IsFeeder :: boolean()) -> ok.
enqueued(Team, Key, Bytes, IsFeeder) -> gen_server:cast(?SERVER, {enqueued, Team, self(), Key, Bytes, IsFeeder}).

-spec answered([term()]) -> ok.
answered([]) -> ok;
answered(Keys) -> gen_server:cast(?SERVER, {answered, self(), Keys}).

%% ---- The server ----

-spec start_link() -> gen_server:start_ret().
start_link() -> gen_server:start_link({local, ?SERVER}, ?MODULE, [], []).

%% It would otherwise wait for the CPU behind each of a flood's processes.
-spec init([]) -> {ok, #state{}}.
init([]) ->
    process_flag(priority, high),
    {ok, #state{}}.

-spec handle_call(tuple(), gen_server:from(), #state{}) -> {reply, go | full, #state{}} | {noreply, #state{}}.
handle_call({How, Given, Pid, Bytes}, From, Before) ->
    State = serve(Pid, uncount(Pid, turn, set_team(Pid, Given, watch(Pid, Before)))),
    Team = team(Pid, State),

    case {has_room(Pid, State), How} of
        {true, _} ->
            {reply, go, reserve(Pid, Bytes, State)};
        {false, try_take} ->
            {reply, full, State};
        {false, take} ->
            Waiter = #waiter{from = From, publisher = Pid, bytes = Bytes, since = now_ms()},
            {noreply, let_pass(Team, let_prompt_go(Pid, set_line(Team, line(Team, State) ++ [Waiter], State)))}
    end.

-spec handle_cast(tuple(), #state{}) -> {noreply, #state{}}.
handle_cast({handed_over, Pid, Key, Bytes}, State) ->
    {noreply, release(Pid, [turn], count(Pid, Key, Bytes, ?OVERDUE, watch(Pid, State)))};
handle_cast({enqueued, Team, Pid, Key, Bytes, IsFeeder}, State) when IsFeeder; is_map_key(Pid, State#state.publishers) ->
    {noreply, serve(Pid, count(Pid, Key, Bytes, ?OVERDUE, set_team(Pid, Team, watch(Pid, State))))};
handle_cast({answered, Pid, Keys}, State) ->
    {noreply, release(Pid, Keys, State)};
handle_cast(_, State) ->
    {noreply, State}.

-spec handle_info(term(), #state{}) -> {noreply, #state{}}.
handle_info({{handled, Pid, Key}, _Answer}, State) ->
    {noreply, release(Pid, [Key], State)};
handle_info({timeout, Timer, {Pid, Key}}, State) ->
    case counts(Pid, State) of
        #{Key := #count{timer = Timer, is_overdue = false} = Count} when Key =/= turn ->
            Overdue = Count#count{is_overdue = true, timer = timer(Pid, Key, ?FORGOTTEN - ?OVERDUE)},
            {noreply, serve(Pid, store(Pid, Key, Overdue, uncount(Pid, Key, State)))};
        #{Key := #count{timer = Timer}} ->
            {noreply, release(Pid, [Key], State)};
        _ ->
            {noreply, State}
    end;
handle_info({'DOWN', _, process, Pid, _}, State) ->
    #state{publishers = Publishers} = Released = release(Pid, maps:keys(counts(Pid, State)), dismiss(Pid, State)),
    {noreply, Released#state{publishers = maps:remove(Pid, Publishers)}};
handle_info(_, State) ->
    {noreply, State}.

%% ---- Publishers ----

watch(Pid, #state{publishers = Publishers} = State) when is_map_key(Pid, Publishers) ->
    State;
watch(Pid, #state{publishers = Publishers} = State) ->
    monitor(process, Pid),
    State#state{publishers = Publishers#{Pid => #publisher{team = Pid}}}.

team(Pid, #state{publishers = Publishers}) ->
    case Publishers of #{Pid := #publisher{team = Team}} -> Team; _ -> Pid end.

%% A publisher gets its team once. What it has in transit or in line moves there.
set_team(Pid, Team, State) ->
    case is_binary(Team) andalso team(Pid, State) =:= Pid of
        true ->
            #state{publishers = #{Pid := Publisher} = Publishers, bytes = Bytes} = State,
            Moved = State#state{publishers = Publishers#{Pid := Publisher#publisher{team = Team}}, bytes = maps:remove(Pid, Bytes)},
            set_line(Team, line(Team, State) ++ line(Pid, State), set_line(Pid, [], add(Team, maps:get(Pid, Bytes, 0), Moved)));
        false ->
            State
    end.

%% ---- Counts ----

reserve(Pid, Bytes, State) -> reserve(Pid, Bytes, false, State).

reserve(Pid, Bytes, IsPrompt, #state{publishers = Publishers} = State) ->
    Publisher = map_get(Pid, Publishers),
    count(Pid, turn, Bytes, ?RESERVED, update(Pid, Publisher#publisher{is_prompt = IsPrompt}, State)).

count(Pid, Key, Bytes, Milliseconds, State) ->
    Count = #count{bytes = weight(Bytes, team(Pid, State)), timer = timer(Pid, Key, Milliseconds)},
    store(Pid, Key, Count, uncount(Pid, Key, State)).

weight(Bytes, Team) -> lists:min([Bytes, ?HEAVIEST, room(Team) div 2]).

timer(Pid, Key, Milliseconds) -> erlang:start_timer(Milliseconds, self(), {Pid, Key}).

store(Pid, Key, Count, State) ->
    set_counts(Pid, (counts(Pid, State))#{Key => Count}, Count#count.is_overdue, Count#count.bytes, State).

release(Pid, Keys, State) -> serve(Pid, lists:foldl(fun(Key, Sofar) -> uncount(Pid, Key, Sofar) end, State, Keys)).

uncount(Pid, Key, State) ->
    case maps:take(Key, counts(Pid, State)) of
        {#count{timer = Timer, is_overdue = IsOverdue, bytes = Bytes}, Others} ->
            ok = erlang:cancel_timer(Timer, [{async, true}, {info, false}]),
            set_counts(Pid, Others, IsOverdue, -Bytes, State);
        error ->
            State
    end.

counts(Pid, #state{publishers = Publishers}) ->
    case Publishers of #{Pid := #publisher{counts = Counts}} -> Counts; _ -> #{} end.

set_counts(Pid, Counts, IsOverdue, More, #state{publishers = Publishers} = State) ->
    #{Pid := #publisher{bytes = Bytes, overdue = Overdue} = Before} = Publishers,
    After = Before#publisher{counts = Counts, bytes = Bytes + More},

    case IsOverdue of
        true -> update(Pid, After#publisher{overdue = Overdue + More}, State);
        false -> update(Pid, After, State)
    end.

update(Pid, #publisher{team = Team} = After, #state{publishers = Publishers} = State) ->
    add(Team, share(After) - share(map_get(Pid, Publishers)), State#state{publishers = Publishers#{Pid := After}}).

share(#publisher{is_prompt = true}) -> 0;
share(#publisher{bytes = Bytes, overdue = Overdue}) -> Bytes - Overdue.

add(Team, More, #state{bytes = Bytes} = State) ->
    case bytes(Team, State) + More of
        0 -> State#state{bytes = maps:remove(Team, Bytes)};
        Sum -> State#state{bytes = Bytes#{Team => Sum}}
    end.

bytes(Team, #state{bytes = Bytes}) -> maps:get(Team, Bytes, 0).

room(Team) -> case safeguard_flow_pace:is_slow(Team) of true -> ?OF_SLOW_TEAM; false -> ?OF_TEAM end.

%% Publishers with overdue bytes leave half of the team's room to the others.
has_room(Pid, #state{publishers = Publishers} = State) ->
    #{Pid := #publisher{team = Team, bytes = Bytes, overdue = Overdue}} = Publishers,
    OfTeam = case Overdue of 0 -> room(Team); _ -> room(Team) div 2 end,
    bytes(Team, State) < OfTeam andalso Bytes < ?OF_PUBLISHER.

%% ---- Lines ----

%% Gives turns in the team of this publisher. One that is at its own limit keeps its place, and delays no other.
serve(Pid, State) ->
    Team = team(Pid, State),
    let_pass(Team, let_prompt_go(Pid, serve(Team, line(Team, State), [], State))).

serve(Team, Line, Passed, State) ->
    case bytes(Team, State) < room(Team) andalso Line of
        [#waiter{from = From, publisher = Pid, bytes = Bytes} = Waiter | Rest] ->
            case has_room(Pid, State) of
                true ->
                    gen_server:reply(From, go),
                    serve(Team, Rest, Passed, reserve(Pid, Bytes, State));
                false ->
                    serve(Team, Rest, [Waiter | Passed], State)
            end;
        _ ->
            set_line(Team, lists:reverse(Passed, Line), State)
    end.

%% Such a publisher adds to no backlog, so it must not wait for the team's slow or silent queues.
let_prompt_go(Pid, #state{publishers = Publishers} = State) ->
    maybe
        #{Pid := #publisher{team = Team, bytes = 0}} ?= Publishers,
        #waiter{from = From, bytes = Bytes, since = Since} = Waiter ?= lists:keyfind(Pid, #waiter.publisher, line(Team, State)),
        true ?= Bytes =< ?LIGHT andalso now_ms() - Since < ?PROMPT,

        gen_server:reply(From, go),
        reserve(Pid, Bytes, true, set_line(Team, lists:delete(Waiter, line(Team, State)), State))
    else
        _ -> State
    end.

%% A publisher keeps its place among those that pass until it has nothing in transit but overdue bytes.
let_pass(Team, #state{publishers = Publishers, passing = Passing} = State) ->
    Busy = [Pid || Pid <- maps:get(Team, Passing, []), #{Pid := #publisher{bytes = Bytes, overdue = Overdue}} <- [Publishers], Bytes > Overdue],
    IsLight = fun(#waiter{publisher = Pid, bytes = Bytes}) -> Bytes + (map_get(Pid, Publishers))#publisher.bytes =< ?LIGHT end,

    case length(Busy) < ?PASSING andalso lists:search(IsLight, line(Team, State)) of
        {value, #waiter{from = From, publisher = Next, bytes = Wanted} = Waiter} ->
            gen_server:reply(From, go),
            Passed = set_line(Team, lists:delete(Waiter, line(Team, State)), State#state{passing = Passing#{Team => [Next | Busy]}}),
            let_pass(Team, reserve(Next, Wanted, Passed));
        false when Busy =:= [] ->
            State#state{passing = maps:remove(Team, Passing)};
        false ->
            State
    end.

%% A connection outlives its channel.
dismiss(Pid, State) ->
    Team = team(Pid, State),
    {Its, Others} = lists:partition(fun(#waiter{publisher = Publisher}) -> Publisher =:= Pid end, line(Team, State)),
    lists:foreach(fun(#waiter{from = From}) -> gen_server:reply(From, go) end, Its),
    set_line(Team, Others, State).

line(Team, #state{lines = Lines}) -> maps:get(Team, Lines, []).

set_line(Team, [], #state{lines = Lines} = State) -> State#state{lines = maps:remove(Team, Lines)};
set_line(Team, Line, #state{lines = Lines} = State) -> State#state{lines = Lines#{Team => Line}}.

now_ms() -> erlang:monotonic_time(millisecond).
