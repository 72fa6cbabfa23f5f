%% Tells whether this node's tables of exchanges, bindings and queues are complete, so that a missing one does not exist.
-module(plugin_lookups).
-export([knows_what_exists/0]).

%% Whether the preceding lookup was complete. Exchanges, bindings and queues are in ETS tables of the local metadata
%% store's process. If it exits, as after a failed write, the tables vanish and its successor fills new ones. After a
%% fence they are complete for as long as that process lives. Its name stays registered while its tables are being
%% deleted, so this also checks that it is alive.
-spec knows_what_exists() -> boolean() | look_again.
knows_what_exists() ->
    Store = whereis(rabbit_khepri:get_store_id()),
    case is_pid(Store) andalso is_process_alive(Store) of
        true -> get(store) =:= Store orelse fenced(Store);
        false -> false
    end.

%% A failed fence is not retried for a second, or the worker would do nothing else.
fenced(Store) ->
    Now = erlang:monotonic_time(millisecond),
    case get(failed) of
        At when is_integer(At), Now - At < 1000 -> false;
        _ ->
            case plugin_metadata:catch_up(1000) of
                ok -> put(store, Store), look_again;
                _ -> put(failed, erlang:monotonic_time(millisecond)), false
            end
    end.
