%% Makes the next read of the metadata store a consistent one, also on a node that was just cut off.
%%
%% Khepri's fence does not: it believes the node that it last knew as the leader (add_applied_condition2/3, khepri_machine.erl).
-module(plugin_metadata).
-export([catch_up/1]).

%% Milliseconds for one request, and between two.
-define(STEP, 2000).
-define(PAUSE, 10).

%% Waits until this node has applied all that a majority had committed before the call, for at most about Limit milliseconds.
-spec catch_up(non_neg_integer()) -> ok | {error, timeout}.
catch_up(Limit) ->
    Deadline = clock() + Limit,
    Local = {rabbit_khepri:get_store_id(), node()},

    maybe
        {ok, Index} ?= until(Deadline, fun() -> committed(Local, min(Limit, ?STEP)) end),
        {ok, _} ?= until(Deadline, fun() -> true = quorum_compat_queue:applied(Local, min(Limit, ?STEP)) >= Index end),
        ok
    end.

committed(Local, Timeout) ->
    {ok, Leader} = quorum_compat_queue:confirm_leader(Local, Timeout),
    quorum_compat_queue:applied(Leader, Timeout).

until(Deadline, Attempt) ->
    try {ok, Attempt()}
    catch _:_ ->
        case clock() < Deadline of
            true -> timer:sleep(?PAUSE), until(Deadline, Attempt);
            false -> {error, timeout}
        end
    end.

clock() -> erlang:monotonic_time(millisecond).
