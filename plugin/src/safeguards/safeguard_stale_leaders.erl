%% Keeps a replica that only believes that it leads a quorum queue from changing or deleting the queue's record.
%%
%% A leader on a node that was cut off stays one until a successor tells it otherwise, and nobody tells a deleted queue's.
%% Every 5 s it looks its queue up by name, which may be a new queue's by now, and records itself or lets the queue expire.
-module(safeguard_stale_leaders).
-export([repair_leader_record/3, spawn_deleter/2]).

%% Milliseconds for a majority. The next tick tries again.
-define(TIMEOUT, 4000).

%% The first step of a tick, which has a process of its own. The later ones write metrics, members and policies.
-spec repair_leader_record(fun(), tuple(), atom()) -> ok.
repair_leader_record(Repair, Q, Name) ->
    {_, RecordedNode} = amqqueue:get_pid(Q),

    case quorum_names:is_name_of(Q, Name, [node()]) of
        false -> exit({shutdown, replica_of_deleted_queue});
        true when RecordedNode =:= node() -> Repair(Q, Name);
        true ->
            case leads(Name) of
                true -> Repair(Q, Name);
                false -> ok
            end
    end.

%% Runs in the leader's process, which must not wait.
-spec spawn_deleter(fun(), tuple()) -> pid().
spawn_deleter(Delete, QName) ->
    case process_info(self(), registered_name) of
        {registered_name, Name} -> spawn(fun() -> expire(Delete, QName, Name) end);
        [] -> Delete(QName)
    end.

%% A queue's only replica is always a majority, so the metadata store must agree too.
expire(Delete, QName, Name) ->
    maybe
        true ?= leads(Name),
        ok ?= plugin_metadata:catch_up(?TIMEOUT),
        {ok, Q} ?= quorum_compat_queue:lookup(QName),
        true ?= quorum_names:is_name_of(Q, Name, [node()]),
        Delete(QName)
    end.

leads(Name) -> quorum_compat_queue:confirm_leader({Name, node()}, ?TIMEOUT) =:= {ok, {Name, node()}}.
