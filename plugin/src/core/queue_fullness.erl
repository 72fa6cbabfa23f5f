%% How full a quorum queue is: its share of the nearer of its two limits. It is 0 if that is unknown.
-module(queue_fullness).
-include_lib("rabbit_common/include/resource.hrl").
-export([recent/1, without_waiting/1]).

-define(TABLE, plugin_parts).
%% Milliseconds for the queue's answer, and for which that counts.
-define(TIMEOUT, 1000).
-define(FRESH, 100).

-spec recent(rabbit_amqqueue:name()) -> number().
recent(QName) ->
    Now = erlang:monotonic_time(millisecond),
    case get({?MODULE, QName}) of
        {At, Share} when Now - At < ?FRESH -> Share;
        _ ->
            Share = measure(QName, undefined),
            put({?MODULE, QName}, {erlang:monotonic_time(millisecond), Share}),
            Share
    end.

%% For a queue's process, which must not wait for another queue. It returns the last answer, and has that renewed.
%% Here its team's budget is a limit too, because a queue that uses that up stops all the team's publishers.
-spec without_waiting(rabbit_amqqueue:name()) -> number().
without_waiting(QName) ->
    Now = erlang:monotonic_time(millisecond),
    try ets:lookup(?TABLE, {?MODULE, QName}) of
        [{_, At, Share}] when Now - At < ?FRESH -> Share;
        [{_, At, Share}] when Now - At < 5 * ?TIMEOUT -> renew(QName, Share, Now);
        _ -> renew(QName, 0, Now)
    catch error:badarg -> 0 % the application is not running
    end.

renew(QName, Meanwhile, Now) ->
    true = ets:insert(?TABLE, {{?MODULE, QName}, Now, Meanwhile}),
    _ = spawn(fun() -> ets:update_element(?TABLE, {?MODULE, QName}, {3, measure(QName, budget(QName))}) end),
    Meanwhile.

budget(#resource{virtual_host = VHost}) -> maps:get(VHost, vhost_budget:limits(<<"max-bytes">>), undefined).

%% The local replica answers at once, even without a leader.
measure(QName, Budget) ->
    maybe
        {ok, Q} ?= quorum_compat_queue:lookup(QName),
        {Ra, _} = amqqueue:get_pid(Q),
        {ok, _, #{config := Config} = Overview} ?= quorum_compat_queue:ask({Ra, node()}, overview, [], ?TIMEOUT),

        #{<<"max-length">> := Messages, <<"max-length-bytes">> := Bytes} = queue_settings:sizes(Overview),
        lists:max([share(Messages, map_get(max_length, Config)), share(Bytes, map_get(max_bytes, Config)), share(Bytes, Budget)])
    else
        _ -> 0
    end.

share(_, undefined) -> 0;
share(Amount, Limit) -> Amount / max(Limit, 1).
