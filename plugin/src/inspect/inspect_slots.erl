%% Limits how many requests read messages or measure on this node at once. A slot is free again when its process ends.
-module(inspect_slots).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([take/2, take_turn/2]).

%% Milliseconds: how long a request waits for a slot, and between its attempts.
-define(PATIENCE, 500).
-define(POLL, 25).

%% False if the calling process has to give up.
-spec take(messages | dead_letters | activity | cancel, #user{}) -> boolean().
take(Work, #user{username = Username, tags = Tags}) ->
    Deadline = erlang:monotonic_time(millisecond) + ?PATIENCE,
    Pools = pools(Work, Username, rabbit_web_dispatch_access_control:is_admin(Tags)),
    lists:all(fun({Pool, Size}) -> take(Pool, Size, Deadline) end, Pools).

%% Waits until no other process of this node has the turn. Deadline is in monotonic milliseconds.
-spec take_turn(term(), Deadline :: integer()) -> boolean().
take_turn(Subject, Deadline) -> take(Subject, 1, Deadline).

%% No user can take all of the teams' slots, and the teams cannot keep an operator out. A replay can take minutes, so
%% there the teams share none.
pools(messages, _, true) -> [{administrators, 2}];
pools(messages, Username, false) -> [{{messages, Username}, 1}, {teams, 3}];
pools(_, _, true) -> [];
pools(activity, Username, false) -> [{{activity, Username}, 4}]; % a command asks twice at once
pools(cancel, Username, false) -> [{{cancel, Username}, 8}];
pools(dead_letters, Username, false) -> [{{dead_letters, Username}, 2}].

take(Pool, Size, Deadline) ->
    IsTaken = lists:any(fun(Slot) -> global:set_lock({{?MODULE, Pool, Slot}, self()}, [node()], 0) end, lists:seq(1, Size)),
    case IsTaken orelse erlang:monotonic_time(millisecond) >= Deadline of
        true -> IsTaken;
        false -> timer:sleep(?POLL), take(Pool, Size, Deadline)
    end.
