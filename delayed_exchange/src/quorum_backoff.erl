%% Ends elections that Ra would repeat for as long as storage is slow.
%%
%% A vote takes two syncs. Ra drops an answer after the poll interval and starts a new term, which queues more syncs.
%% So a candidate that has failed once asks again, and stays in its term until a voter answers.
%%
%% Ra runs a pre-vote only before a candidate's first election. One with an incomplete log retries for ever, and can
%% raise the term faster than the others sync it. So it steps down after repeated failures. As a follower it needs a
%% new pre-vote, which also starts the election timers of the replicas that can win.
-module(quorum_backoff).
-behaviour(gen_server).
-export([start_link/0, init/1, handle_call/3, handle_cast/2, handle_info/2]).

%% Milliseconds between checks, and the elections that a candidate may fail. A split vote rarely takes more than two.
-define(EVERY, 1000).
-define(ELECTIONS, 4).
%% Milliseconds that a candidate waits for an answer.
-define(PATIENCE, 30000).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).

init([]) -> {ok, #{}, ?EVERY}.

handle_call(_, _, Terms) -> {reply, ok, Terms, ?EVERY}.
handle_cast(_, Terms) -> {noreply, Terms, ?EVERY}.

%% The state maps each candidate to the term from which its elections count, and its term at the last check.
handle_info(timeout, Terms) ->
    {noreply, #{Name => {check(Name, Term, maps:get(Name, Terms, {Term, Term})), Term}
                || [Name] <- ets:match(ra_state, {'$1', candidate, '_'}),
                   #{term := Term} <- [ra:key_metrics({Name, node()})]}, ?EVERY};
handle_info(_, Terms) -> {noreply, Terms, ?EVERY}.

check(_, Term, {First, Term}) -> First;
check(Name, Term, {First, _}) when Term - First < ?ELECTIONS ->
    spawn(fun() -> try ask_again({Name, node()}) catch _:_ -> ok end end),  % such as elected or deleted meanwhile
    First;
check(Name, Term, {First, _}) ->
    logger:notice("Replica ~tw steps down after ~b failed elections", [Name, Term - First]),
    %% A refused vote from a later term: always safe in Raft, and only a candidate heeds it. Term + 1 may have begun.
    gen_statem:cast(Name, {request_vote_result, Term + 2, false}),
    Term.

%% The request duplicates the candidate's own. Ra counts votes, not voters, so a duplicate answer is safe only where
%% one peer makes the majority.
ask_again({Name, _} = Candidate) ->
    Pid = whereis(Name),  % a late answer must not reach a redeclared queue of the same name
    {ok, #{current_term := Term, cluster := Members, log := Log}, _} = ra:member_overview(Candidate, ?PATIENCE),
    true = map_size(Members) =< 3,
    #{last_index := LastIndex, last_term := LastTerm} = Log,
    Request = {request_vote_rpc, Term, Candidate, LastIndex, LastTerm},
    Ask = fun(Voter) ->
              try gen_statem:cast(Pid, gen_statem:call(Voter, Request, ?PATIENCE)) catch exit:_ -> ok end
          end,
    %% This runs in the candidate's process, which handles nothing meanwhile, and leaves its state unchanged.
    Hold = fun(State) ->
               #{state := candidate, term := Term} = ra:key_metrics(Candidate),
               wait(Term, [spawn(fun() -> Ask(Voter) end) || Voter := _ <- Members, Voter =/= Candidate]),
               receive {timeout, _, state_timeout} = Timer -> self() ! Timer after 0 -> ok end,  % behind the answer
               State
           end,
    sys:replace_state(Pid, Hold, 2 * ?PATIENCE).

wait(Term, Askers) ->
    {messages, Messages} = process_info(self(), messages),
    case lists:any(fun is_process_alive/1, Askers) andalso not lists:any(fun(M) -> is_news(M, Term) end, Messages) of
        true -> timer:sleep(50), wait(Term, Askers);
        false -> ok
    end.

%% An answer, a leader, a rival who may be waiting for this replica in turn, or a shutdown.
is_news({'$gen_cast', {request_vote_result, Theirs, _}}, Term) -> Theirs >= Term;
is_news({'$gen_cast', Rpc}, _) when element(1, Rpc) =:= append_entries_rpc -> true;
is_news({'$gen_call', _, Rpc}, _) when element(1, Rpc) =:= request_vote_rpc -> true;
is_news({'EXIT', _, _}, _) -> true;
is_news(_, _) -> false.
