%% Cancels the messages with one ID in a delayed exchange, by removing them from its delay queue. Nothing else is stored.
%%
%% A message counts as canceled only once a read that a majority has confirmed shows that it is gone, and shows so before
%% its due time. It cannot have been delivered then.
-module(delayed_exchange_cancel).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([cancel/2]).
%% For the leader's node
-export([run/3]).
-export_type([request/0, outcome/0]).

%% Milliseconds. A request ends before a load balancer's idle timeout of 60 s: it waits until WAIT for its turn and the
%% index, starts no removal after WORK, and has until ANSWER to see the result.
-define(WAIT, 20000).
-define(WORK, 40000).
-define(ANSWER, 55000).
%% Milliseconds: for an answer of a node or a queue, and between two looks at a message that the worker still has.
-define(TIMEOUT, 5000).
-define(POLL, 100).

-type request() :: #{id := binary(), dry_run := boolean(), actor := plugin_audit:actor()}.
%% After `unconfirmed`, a message may or may not be gone. After any other error, nothing was canceled.
-type outcome() :: #{canceled := non_neg_integer(), too_late := non_neg_integer()}
                 | #{error := no_exchange | too_many | upgrading | indexing | busy | unavailable | unconfirmed}.

-record(job, {queue :: amqqueue:amqqueue(),
              id :: binary(),
              is_dry_run :: boolean(),
              start :: integer(),
              answer :: fun((outcome()) -> ok),
              %% By Raft index, the due time of each message that was read, or `other` if it has another ID.
              read = #{} :: #{pos_integer() => integer() | other},
              %% The Raft indexes of those that the worker has yet to replace with a copy, because their TTL runs.
              originals = [] :: [pos_integer()],
              looks = 0 :: non_neg_integer(),
              %% The due times that the first two looks found. A copy has the same, and a later message not.
              dues = #{} :: #{integer() => true},
              %% The Raft indexes whose removal was requested, and how many others are known to be removed.
              requested = [] :: [pos_integer()],
              canceled = 0 :: non_neg_integer()}).

-spec cancel(rabbit_exchange:name(), request()) -> outcome().
cancel(XName, Request) ->
    QName = delayed_exchange_queue:queue_of(XName),
    maybe
        {ok, Q} ?= delay_queue(QName),
        ok ?= all_nodes_take_part(),
        {ok, {_, Node}} ?= quorum_compat_queue:confirm_leader(quorum_compat_queue:leader(Q), ?TIMEOUT),

        {Pid, Ref} = spawn_monitor(Node, ?MODULE, run, [Q, Request, self()]),
        receive
            {Pid, Outcome} -> demonitor(Ref, [flush]), Outcome;
            {'DOWN', Ref, _, _, _} -> #{error => unconfirmed}
        after ?ANSWER -> #{error => unconfirmed}
        end
    else
        Why -> #{error => Why}
    end.

%% The queue outlives its exchange while it has messages. This node may not know a new one yet.
delay_queue(QName) ->
    maybe
        none ?= quorum_compat_queue:lookup(QName),
        ok ?= plugin_metadata:catch_up(?TIMEOUT),
        none ?= quorum_compat_queue:lookup(QName),
        no_exchange
    else
        {ok, Q} -> {ok, Q};
        {error, _} -> unavailable
    end.

%% A worker of an earlier release holds no lease.
all_nodes_take_part() ->
    Answers = erpc:multicall(nodes(), code, which, [delayed_exchange_lease], 1000),
    case lists:member({ok, non_existing}, Answers) of
        true -> upgrading;
        false -> ok
    end.

%% Sends Caller {Pid, Outcome}. The process may go on after that, to give back the other messages that it holds.
-spec run(amqqueue:amqqueue(), request(), Caller :: pid()) -> ok.
run(Q, #{id := Id, dry_run := IsDryRun} = Request, Caller) ->
    QName = amqqueue:get_name(Q),
    Answer = fun(Outcome) ->
                     audit(Outcome, delayed_exchange_queue:exchange_of(QName), Request),
                     Caller ! {self(), Outcome},
                     ok
             end,
    Job = #job{queue = Q, id = Id, is_dry_run = IsDryRun, start = clock(), answer = Answer},

    try
        case inspect_slots:take_turn({?MODULE, QName}, Job#job.start + ?WAIT) of
            true -> look(Job, none);
            false -> Answer(#{error => busy})
        end
    catch _:Reason:Stack ->
        logger:warning("Cannot cancel a message in ~ts: ~0p", [rabbit_misc:rs(QName), message_backup_reader:cause(Reason, Stack)]),
        Answer(#{error => unconfirmed})
    end.

audit(#{canceled := Count}, XName, #{dry_run := false, actor := Actor, id := Id}) when Count > 0 ->
    plugin_audit:record(cancel, Actor, XName, #{count => Count, id => Id});
audit(#{error := unconfirmed}, XName, #{dry_run := false, actor := Actor, id := Id}) ->
    plugin_audit:record(cancel, Actor, XName, #{id => Id, outcome => unconfirmed});
audit(_, _, _) ->
    ok.

%% Each look shows the result of the removal before it. Giving back that removal's other messages can take long.
look(Job0, Hold) ->
    case assess(Job0) of
        {done, Outcome} ->
            (Job0#job.answer)(Outcome),
            release(Hold);
        {wait, Job} ->
            release(Hold),
            timer:sleep(?POLL),
            look(Job, none);
        {remove, _, Job} when Hold =/= none ->
            release(Hold),
            look(Job, none);
        {remove, Places, Job} ->
            remove(Places, Job)
    end.

release(none) -> ok;
release(Hold) -> delayed_exchange_removal:release(Hold).

remove(Places, #job{queue = Q, start = Start, read = Dues} = Job) ->
    try delayed_exchange_removal:take(Q, Places, Start + ?WORK) of
        Hold ->
            InTime = [Index || #{index := Index} <- Places, delayed_exchange_time:is_cancelable(map_get(Index, Dues))],
            look(Job#job{requested = delayed_exchange_removal:remove(InTime, Hold)}, Hold)
    catch throw:unavailable -> (Job#job.answer)(failure(unavailable, Job))
    end.

assess(#job{start = Start} = Job0) ->
    case find(Job0) of
        {ok, Places, Job} ->
            decide(Places, Job);
        {error, unavailable} ->
            MayBeElecting = clock() < Start + case Job0#job.requested of [] -> ?WAIT; _ -> ?WORK end,
            case MayBeElecting of
                true -> {wait, Job0};
                false -> {done, failure(unavailable, Job0)}
            end;
        {error, Why} ->
            {done, failure(Why, Job0)}
    end.

decide(Places, #job{start = Start, read = Dues, requested = Requested} = Job0) ->
    Gone = Requested -- [Index || #{index := Index} <- Places],
    MayBeDelivered = lists:any(fun(Index) -> delayed_exchange_time:near(map_get(Index, Dues)) end, Gone),
    Job = Job0#job{requested = Requested -- Gone, canceled = Job0#job.canceled + length(Gone)},

    {Early, Late} = lists:partition(fun(#{index := Index}) -> delayed_exchange_time:is_cancelable(map_get(Index, Dues)) end, Places),
    Waiting = [Place || #{state := delayed} = Place <- Early],
    IsOverdue = clock() >= Start + ?WORK,

    if MayBeDelivered -> {done, #{error => unconfirmed}};
       Job#job.is_dry_run -> {done, #{canceled => length(Early), too_late => length(Late)}};
       Early =:= [] -> {done, #{canceled => Job#job.canceled, too_late => length(Late)}};
       IsOverdue -> {done, failure(busy, Job)};
       Waiting =:= [] -> {wait, Job};
       true -> {remove, Waiting, Job}
    end.

failure(Why, #job{requested = [], canceled = 0}) -> #{error => Why};
failure(_, _) -> #{error => unconfirmed}.

%% ---- Finding the messages ----

%% A look misses a message that the worker replaces meanwhile, and the next one finds the copy. So a request ends neither
%% with its first look, nor with one in which an original has vanished.
find(Job0) ->
    maybe
        {ok, Places, #job{read = Read, originals = Originals} = Job} ?= matches(Job0),
        Indexes = [Index || #{index := Index} <- Places],
        Vanished = Originals -- Indexes,
        Next = Job#job{originals = Originals -- Vanished},

        MayHaveMissed = Job#job.looks =:= 1 orelse Vanished =/= [],
        HasWork = lists:any(fun(Index) -> delayed_exchange_time:is_cancelable(map_get(Index, Read)) end, Indexes),
        case MayHaveMissed andalso not HasWork of
            true -> find(Next);
            false -> {ok, Places, Next}
        end
    end.

matches(#job{queue = Q, id = Id, start = Start, looks = Looks, dues = Dues0} = Job0) ->
    maybe
        {ok, Applied} ?= confirmed_index(Q),
        Deadline = max(Start + ?WAIT, clock() + ?TIMEOUT),
        {ok, Candidates} ?= inspect_index:find(Q, Id, Applied, Deadline),
        {ok, #job{read = Read} = Job} ?= read(Candidates, undefined, Job0),

        Places = [Place || #{index := Index} = Place <- Candidates, Due <- [map_get(Index, Read)], Due =/= other,
                           Looks < 2 orelse is_map_key(Due, Dues0)],
        Dues = maps:merge(Dues0, #{map_get(Index, Read) => true || #{index := Index} <- Places}),
        {ok, Places, Job#job{looks = Looks + 1, dues = Dues}}
    end.

confirmed_index(Q) ->
    try
        {ok, Leader} = quorum_compat_queue:confirm_leader(quorum_compat_queue:leader(Q), ?TIMEOUT),
        {ok, quorum_compat_queue:applied(Leader, ?TIMEOUT)}
    catch _:_ -> {error, unavailable}
    end.

read([], _, Job) ->
    {ok, Job};
read([#{index := Index} | Places], Fetcher, #job{read = Read} = Job) when is_map_key(Index, Read) ->
    read(Places, Fetcher, Job);
read([#{index := Index} | Places], Fetcher0, #job{queue = Q} = Job) ->
    case message_backup_reader:fetch(inspect_replica:replica(Q), [Index], Fetcher0) of
        {ok, [Msg], Fetcher} -> read(Places, Fetcher, note(Index, Msg, Job));
        _ -> {error, unavailable}
    end.

note(Index, Msg, #job{id = Id, read = Read, originals = Originals} = Job) ->
    case inspect_message:has_own_id(Msg, Id) andalso not delayed_exchange_message:is_stray(Msg) of
        true ->
            Job#job{read = Read#{Index => delayed_exchange_message:due(Msg)},
                    originals = [Index || delayed_exchange_message:expires(Msg)] ++ Originals};
        false ->
            Job#job{read = Read#{Index => other}}
    end.

clock() -> erlang:monotonic_time(millisecond).
