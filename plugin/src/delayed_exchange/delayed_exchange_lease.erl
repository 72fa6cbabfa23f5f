%% Keeps a worker that has been replaced from delivering a message that was canceled since.
%%
%% A frozen or partitioned worker can find a delivery in its mailbox long after the queue has taken it back. So it keeps a
%% message for delivery only if a majority has confirmed it as a consumer at a time when it was too late to cancel that one.
-module(delayed_exchange_lease).
-export([new/0, covers/3]).
-export_type([lease/0]).

%% Milliseconds before a failed attempt is repeated, or the worker would do nothing else.
-define(PAUSE, 1000).

%% `until` is the latest due time that it covers, and `failed` a monotonic time.
-opaque lease() :: #{until := integer(), failed => integer()}.

-spec new() -> lease().
new() -> #{until => 0}.

%% Whether the calling worker may deliver a message that is nearly due.
-spec covers(rabbit_amqqueue:name(), mc:state(), lease()) -> {boolean(), lease()}.
covers(QName, Msg, #{until := Until} = Lease0) ->
    Due = delayed_exchange_message:due(Msg),
    case Due =< Until orelse not delayed_exchange_time:was_ever_cancelable(delayed_exchange_message:delay(Msg)) of
        true ->
            {true, Lease0};
        false ->
            Lease = renewed(QName, Lease0),
            {Due =< map_get(until, Lease), Lease}
    end.

renewed(QName, Lease) ->
    Until = delayed_exchange_time:too_late_until(),
    IsPaused = is_map_key(failed, Lease) andalso clock() < map_get(failed, Lease) + ?PAUSE,
    case IsPaused orelse confirm(QName) of
        true -> Lease;
        confirmed -> #{until => Until};
        refused -> Lease#{failed => clock()}
    end.

%% A queue whose consumers are unreadable must still deliver.
confirm(QName) ->
    maybe
        {ok, Q} ?= quorum_compat_queue:lookup(QName),
        {ok, Consumers} ?= quorum_compat_queue:query(Q, query_consumers),
        true ?= lists:keymember(self(), 1, maps:values(Consumers)),
        confirmed
    else
        unreadable -> confirmed;
        _ -> refused
    end.

clock() -> erlang:monotonic_time(millisecond).
