%% The marks in a queue's record that say which rules for a full queue it may get (quorum_compat_maxlen).
%%
%% Release 0.13 lets a queue with its mark drop its head if that has a limit and an exchange of its own. On a quorum queue
%% the switch deletes held dead letters and any excess, so one that refuses must not carry that mark into a rollback.
-module(quorum_compat_marks).
-export([declared/1, restored/2, saved/1, origin/1, has_mark_of_0_13/1, is_marked/1, adopt/0]).
-export([pause/2, paused_until/1]).
%% For other nodes
-export([is_active/0]).

-define(OF_0_13, dead_letters_overflow).
-define(ORIGIN, overflow_rules).
-define(PAUSE, refuses_until).
%% In a backup. Release 0.13 wrote `true`, and takes any value for its own mark.
-define(DECLARED, <<"declared">>).
%% Queues that one sweep adopts. Each is a write to the metadata store.
-define(AT_ONCE, 500).
%% Milliseconds for the answer of a node or queue.
-define(TIMEOUT, 1000).

%% What a backup keeps of the marks.
-type saved() :: boolean() | binary().
-export_type([saved/0]).

-spec declared(amqqueue:amqqueue()) -> amqqueue:amqqueue().
declared(Q) -> mark(declared, Q).

-spec restored(saved(), amqqueue:amqqueue()) -> amqqueue:amqqueue().
restored(false, Q) -> Q;
restored(?DECLARED, Q) -> mark(declared, Q);
restored(_, Q) -> mark(adopted, Q).

-spec saved(amqqueue:amqqueue()) -> saved().
saved(Q) ->
    case origin(Q) of
        declared -> ?DECLARED;
        _ -> is_marked(Q)
    end.

mark(Origin, Q) ->
    Options = (amqqueue:get_options(Q))#{?ORIGIN => Origin},
    case amqqueue:get_type(Q) of
        rabbit_quorum_queue -> amqqueue:set_options(Q, maps:remove(?OF_0_13, Options));
        rabbit_classic_queue -> amqqueue:set_options(Q, Options#{?OF_0_13 => true});
        _ -> Q
    end.

%% `declared` by a release after 0.13, `adopted` by one, or neither yet.
-spec origin(amqqueue:amqqueue()) -> declared | adopted | none.
origin(Q) -> maps:get(?ORIGIN, amqqueue:get_options(Q), none).

-spec has_mark_of_0_13(amqqueue:amqqueue()) -> boolean().
has_mark_of_0_13(Q) -> is_map_key(?OF_0_13, amqqueue:get_options(Q)).

-spec is_marked(amqqueue:amqqueue()) -> boolean().
is_marked(Q) -> origin(Q) =/= none orelse has_mark_of_0_13(Q).

%% A queue that drops by default refuses instead for this many seconds from now. It ends by itself if the caller fails.
-spec pause(rabbit_amqqueue:name(), integer()) -> term().
pause(QName, Seconds) ->
    Until = os:system_time(millisecond) + 1000 * Seconds,
    rabbit_amqqueue:update(QName, fun(Q) -> amqqueue:set_options(Q, (amqqueue:get_options(Q))#{?PAUSE => Until}) end).

-spec paused_until(amqqueue:amqqueue()) -> integer().
paused_until(Q) -> maps:get(?PAUSE, amqqueue:get_options(Q), 0).

%% Gives the quorum queues of earlier releases today's rules. Their leaders apply them within five seconds.
%%
%% It waits for the last node of an upgrade, because an older one tells no publisher without confirms of a refusal.
-spec adopt() -> ok.
adopt() ->
    Earlier = [Q || Q <- rabbit_amqqueue:list(), amqqueue:get_type(Q) =:= rabbit_quorum_queue, origin(Q) =:= none],

    case Earlier =/= [] andalso is_active_everywhere() of
        true -> lists:foreach(fun adopt/1, lists:sublist(lists:filter(fun keeps_backlog/1, Earlier), ?AT_ONCE));
        false -> ok
    end.

adopt(Q) ->
    Adopt = fun(Stored) -> case origin(Stored) of none -> mark(adopted, Stored); _ -> Stored end end,
    rabbit_amqqueue:update(amqqueue:get_name(Q), Adopt).

%% Earlier releases overrode a policy's drop-head, so such a queue may hold more than its limit.
keeps_backlog(Q) -> queue_settings:of_policy(<<"overflow">>, Q) =/= <<"drop-head">> orelse is_within_limits(Q).

is_within_limits(Q) ->
    case quorum_compat_queue:ask(quorum_compat_queue:leader(Q), overview, [], ?TIMEOUT) of
        {ok, _, Overview} -> quorum_compat_maxlen:has_no_excess(Overview);
        _ -> false
    end.

is_active_everywhere() ->
    lists:usort(erpc:multicall(rabbit_nodes:list_members(), ?MODULE, is_active, [], ?TIMEOUT)) =:= [{ok, true}].

-spec is_active() -> boolean().
is_active() -> plugin_parts:runs(?MODULE).
