%% Makes a candidate whose elections keep failing wait longer before each new term, while its node has many candidates.
%%
%% Ra repeats an election after at most 4 s, and every term costs each voter a write to one file that all replicas share.
%% When thousands of queues stand at once, the votes take longer than that, and the voters' backlog only grows.
%% Raft is safe with any timeout. Fewer candidates keep Ra's pace, so that they win as soon as a lost peer returns.
-module(quorum_candidates).
-export([note/1, is_storm/0, handle_candidate/3]).

%% The most candidates of a node that are no storm.
-define(FEW, 100).
-define(TABLE, plugin_parts).
%% The terms that pass at Ra's pace, because a split vote needs another at once.
-define(QUICK, 2).
%% Milliseconds that the next term lasts at least. They double with each further one, up to the second figure, which a queue
%% can wait in vain when its peers return.
-define(FIRST, 4000).
-define(LONGEST, 16000).

%% The replica's dictionary has the term that it last started here, and the number of those before it that failed in a row.
-record(round, {term :: non_neg_integer(), failed :: pos_integer(), since :: integer()}).

%% Takes the number of this node's candidates, which quorum_repair counts.
-spec note(non_neg_integer()) -> true.
note(Candidates) -> ets:insert(?TABLE, {?MODULE, Candidates}).

%% The table is missing while the application is not running.
-spec is_storm() -> boolean().
is_storm() -> try ets:lookup_element(?TABLE, ?MODULE, 2, 0) > ?FEW catch error:badarg -> false end.

%% Ra sets its timer again after a timeout that changes nothing.
-spec handle_candidate(fun(), term(), map()) -> tuple().
handle_candidate(Handle, election_timeout, #{current_term := Term} = Server) ->
    {Failed, Lasted} = case get(?MODULE) of
                           #round{term = Term, failed = Count, since = Since} -> {Count, now_ms() - Since};
                           _ -> {0, 0}
                       end,

    case Lasted < least(Failed) andalso is_storm() of
        true ->
            {candidate, Server, []};
        false ->
            Result = Handle(election_timeout, Server),
            put(?MODULE, #round{term = Term + 1, failed = Failed + 1, since = now_ms()}),
            Result
    end;
handle_candidate(Handle, Event, Server) ->
    Handle(Event, Server).

least(Failed) when Failed < ?QUICK -> 0;
least(Failed) -> min(?LONGEST, ?FIRST bsl min(Failed - ?QUICK, 8)).

now_ms() -> erlang:monotonic_time(millisecond).
