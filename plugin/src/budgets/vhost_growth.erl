%% Measures the quorum queues that this node's publishers fill quickly with large messages, for vhost_budget. A queue's own
%% statistics are up to 5 s old, in which a team could store several times its budget.
-module(vhost_growth).
-behaviour(gen_server).
-include_lib("rabbit_common/include/resource.hrl").
-export([note/2]).
-export([start_link/0, init/1, handle_call/3, handle_cast/2, handle_info/2]).

%% With an underscore, it could be a quorum queue's internal name.
-define(SERVER, 'vhost-growth').

%% A team is measured whenever it has published this share of its budget on a node, and at least these bytes.
-define(SHARE, 16).
-define(LEAST, 8388608).
%% Milliseconds between two looks at the sums, and the most between two measurements.
-define(TICK, 100).
-define(EVERY, 2000).
%% Milliseconds for which a queue is measured after its growth. By then its statistics show that.
-define(FOLLOWED, 10000).
%% Milliseconds for a queue's answer.
-define(TIMEOUT, 5000).

-record(team, {step :: pos_integer() | infinity, bytes = 0 :: non_neg_integer(), queues = #{} :: #{rabbit_amqqueue:name() => true},
               since :: integer()}).
%% `followed` has the time of each queue's last growth.
-record(state, {teams = #{} :: #{binary() => #team{}}, followed = #{} :: #{rabbit_amqqueue:name() => integer()},
                measured_at :: integer(), is_ticking = false :: boolean()}).

-spec note(rabbit_amqqueue:name(), pos_integer()) -> ok.
note(QName, Bytes) -> gen_server:cast(?SERVER, {QName, Bytes}).

-spec start_link() -> gen_server:start_ret().
start_link() -> gen_server:start_link({local, ?SERVER}, ?MODULE, [], []).

-spec init([]) -> {ok, #state{}}.
init([]) -> {ok, #state{measured_at = now_ms()}}.

-spec handle_call(term(), gen_server:from(), #state{}) -> {reply, ok, #state{}}.
handle_call(_, _, State) -> {reply, ok, State}.

-spec handle_cast({rabbit_amqqueue:name(), pos_integer()}, #state{}) -> {noreply, #state{}}.
handle_cast({#resource{virtual_host = VHost} = QName, More}, #state{teams = Teams} = State) ->
    #team{bytes = Bytes, queues = Queues} = Team =
        case Teams of #{VHost := Known} -> Known; _ -> #team{step = step(VHost), since = now_ms()} end,
    {noreply, keep_ticking(State#state{teams = Teams#{VHost => Team#team{bytes = Bytes + More, queues = Queues#{QName => true}}}})}.

-spec handle_info(term(), #state{}) -> {noreply, #state{}}.
handle_info(tick, #state{teams = Teams, followed = Followed, measured_at = Last} = State) ->
    Now = now_ms(),
    Grown = #{QName => Now || _ := #team{bytes = Bytes, step = Step, queues = Queues} <- Teams, Bytes >= Step, QName := _ <- Queues},
    Next = State#state{teams = maps:filter(fun(_, #team{bytes = Bytes, step = Step, since = Since}) ->
                                                   Bytes < Step andalso Now - Since < ?FOLLOWED
                                           end, Teams),
                       followed = maps:merge(maps:filter(fun(_, At) -> Now - At < ?FOLLOWED end, Followed), Grown),
                       is_ticking = false},

    IsDue = Grown =/= #{} orelse (Followed =/= #{} andalso (Now - Last >= ?EVERY orelse Next#state.followed =:= #{})),
    {noreply, keep_ticking(case IsDue of true -> measure(Next); false -> Next end)};
handle_info(_, State) ->
    {noreply, State}.

keep_ticking(#state{is_ticking = false, teams = Teams, followed = Followed} = State) when Teams =/= #{}; Followed =/= #{} ->
    erlang:send_after(?TICK, self(), tick),
    State#state{is_ticking = true};
keep_ticking(State) ->
    State.

step(VHost) ->
    try vhost_budget:tags(<<"max-bytes">>, rabbit_vhost:lookup(VHost)) of
        [Budget | _] -> max(?LEAST, Budget div ?SHARE);
        [] -> infinity
    catch _:_ -> infinity % the virtual host is gone
    end.

measure(#state{followed = Followed} = State) ->
    Requests = [{QName, erpc:send_request(node(), fun() -> size_of(QName) end)} || QName := _ <- Followed],
    vhost_budget:measured(#{QName => Size || {QName, Request} <- Requests, {ok, Size} <- [erpc:receive_response(Request)]}),
    State#state{measured_at = now_ms()}.

size_of(QName) ->
    maybe
        {ok, Q} ?= quorum_compat_queue:lookup(QName),
        {ok, _, #{checkout_message_bytes := Unacknowledged, num_consumers := Consumers} = Overview} ?=
            quorum_compat_queue:ask(quorum_compat_queue:leader(Q), overview, [], ?TIMEOUT),
        #{<<"max-length-bytes">> := Bytes} = queue_settings:sizes(Overview),
        {ok, vhost_budget:entry(QName, Bytes + Unacknowledged, Consumers)}
    end.

now_ms() -> erlang:monotonic_time(millisecond).
