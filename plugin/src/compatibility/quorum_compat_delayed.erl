%% Tells an AMQP 0-9-1 client how many messages of a quorum queue wait for a retry or their delivery time. They count toward
%% its limits, but `queue.declare-ok` leaves them out, so a replay would overfill the queue (messaging/queue_probe.py).
%% An interceptor cannot change that reply, so the number is in a refusal, which the client has to ask for.
-module(quorum_compat_delayed).
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([check/2]).

-define(ARGUMENT, <<"x-if-none-delayed">>).

%% Takes a declaration that the user is permitted to make.
-spec check(#'queue.declare'{}, rabbit_amqqueue:name()) -> ok.
check(#'queue.declare'{passive = true, arguments = Args}, QName) ->
    Overview = fun(Q) -> quorum_compat_queue:query(Q, overview) end,
    case lists:member({?ARGUMENT, bool, true}, Args) andalso quorum_compat_queue:insist(QName, Overview) of
        {ok, #{num_delayed_messages := Count}} when Count > 0 ->
            rabbit_misc:precondition_failed("~b delayed messages wait in ~ts", [Count, rabbit_misc:rs(QName)]);
        _ -> ok
    end;
check(_, _) ->
    ok.
