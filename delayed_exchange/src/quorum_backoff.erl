%% Makes a candidate step down after repeated failed elections.
%%
%% Ra runs a pre-vote only before a candidate's first election. One with an incomplete log retries for ever, and can
%% raise the term faster than a voter on slow storage syncs it, so that no leader is elected. As a follower it needs a
%% new pre-vote, which also starts the election timers of the replicas that can win.
-module(quorum_backoff).
-behaviour(gen_server).
-export([start_link/0, init/1, handle_call/3, handle_cast/2, handle_info/2]).

%% Milliseconds between checks, and the elections that a candidate may fail. A split vote rarely takes more than two.
-define(EVERY, 1000).
-define(ELECTIONS, 4).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).

init([]) -> {ok, #{}, ?EVERY}.

handle_call(_, _, Since) -> {reply, ok, Since, ?EVERY}.
handle_cast(_, Since) -> {noreply, Since, ?EVERY}.

%% The state maps each candidate to the term from which its elections count.
handle_info(timeout, Since) ->
    {noreply, #{Name => check(Name, Term, maps:get(Name, Since, Term))
                || [Name] <- ets:match(ra_state, {'$1', candidate, '_'}),
                   #{term := Term} <- [ra:key_metrics({Name, node()})]}, ?EVERY};
handle_info(_, Since) -> {noreply, Since, ?EVERY}.

check(_, Term, First) when Term - First < ?ELECTIONS -> First;
check(Name, Term, First) ->
    logger:notice("Replica ~tw steps down after ~b failed elections", [Name, Term - First]),
    %% A refused vote from a later term: always safe in Raft, and only a candidate heeds it. Term + 1 may have begun.
    gen_statem:cast(Name, {request_vote_result, Term + 2, false}),
    Term.
