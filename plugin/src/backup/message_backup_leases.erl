%% Restarts the expiry timers of the queues that a restore works on. Appending messages does not count as using a queue.
-module(message_backup_leases).
-export([renew/1]).

%% Milliseconds. The answer must arrive before the client gives up.
-define(PATIENCE, 5000).

%% Takes {"queues": [[VHOST, NAME], ...]} in JSON. Returns {error, _} unless each is renewed or does not exist.
%% The error lists the positions of the others, from 0.
renew(Json) ->
    try
        #{<<"queues">> := Queues} = message_backup_text:unescape(rabbit_json:decode(Json)),
        lists:map(fun([<<VHost/binary>>, <<Name/binary>>]) -> rabbit_misc:r(VHost, queue, Name) end, Queues)
    of Names ->
        %% In parallel, so that a queue without a leader lets no other expire.
        Workers = [spawn_monitor(fun() -> exit({shutdown, is_renewed(Name)}) end) || Name <- Names],
        Deadline = erlang:monotonic_time(millisecond) + ?PATIENCE,
        case [Position || {Position, {_, Ref}} <- lists:enumerate(0, Workers), not succeeds(Ref, Deadline)] of
            [] -> ok;
            Failed -> {error, iolist_to_binary(io_lib:format("not_renewed ~w", [Failed]))}
        end
    catch _:_ -> {error, invalid_queues}
    end.

succeeds(Ref, Deadline) ->
    receive {'DOWN', Ref, _, _, Result} -> Result =:= {shutdown, true}
    after max(0, Deadline - erlang:monotonic_time(millisecond)) -> false
    end.

is_renewed(QName) ->
    try
        case rabbit_amqqueue:lookup(QName) of
            {ok, Q} -> touch(amqqueue:get_type(Q), Q);
            {error, not_found} -> true
        end
    catch _:_ -> false
    end.

%% Also a queue that does not expire yet: a policy that is restored later counts from the queue's last use.
%% plugin_shapes tries this command only if the compatibility part is on.
touch(rabbit_quorum_queue, Q) -> plugin_parts:runs(quorum_compat_lease) andalso quorum_compat_lease:touch(Q) =/= unavailable;
touch(rabbit_classic_queue, Q) -> element(1, rabbit_amqqueue:stat(Q)) =:= ok;
touch(_, _) -> true.
