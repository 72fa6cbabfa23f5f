%% Makes the next read of the metadata store a consistent one, also on a node that was just cut off.
%%
%% Khepri's fence does not: it believes the node that it last knew as the leader (add_applied_condition2/3, khepri_machine.erl).
%% Without a known leader, it also ignores its timeout. So no module of the plugin uses it.
-module(plugin_metadata).
-export([catch_up/1, catch_up/2]).

%% Milliseconds for one request, and between two.
-define(STEP, 2000).
-define(PAUSE, 10).

%% Waits until this node has applied all that a majority had committed before the call, for at most about Limit milliseconds.
-spec catch_up(non_neg_integer()) -> ok | {error, timeout}.
catch_up(Limit) -> catch_up([node()], Limit).

%% The same for each of these nodes, which may run any release.
-spec catch_up([node()], non_neg_integer()) -> ok | {error, timeout}.
catch_up(Nodes, Limit) ->
    Deadline = clock() + Limit,
    Store = rabbit_khepri:get_store_id(),
    Applied = fun(Member) -> quorum_compat_queue:applied(Member, step(Deadline)) end,
    Committed = fun() ->
                        {ok, Leader} = quorum_compat_queue:confirm_leader({Store, node()}, step(Deadline)),
                        Applied(Leader)
                end,

    maybe
        {ok, Index} ?= until(Deadline, Committed),
        {ok, _} ?= until(Deadline, fun() -> true = lists:all(fun(Node) -> Applied({Store, Node}) >= Index end, Nodes) end),
        ok
    end.

until(Deadline, Attempt) ->
    try {ok, Attempt()}
    catch _:_ ->
        case clock() < Deadline of
            true -> timer:sleep(?PAUSE), until(Deadline, Attempt);
            false -> {error, timeout}
        end
    end.

step(Deadline) -> max(?PAUSE, min(?STEP, Deadline - clock())).

clock() -> erlang:monotonic_time(millisecond).
