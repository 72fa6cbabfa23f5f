%% Keeps RabbitMQ's membership reconciliation adding missing replicas on a busy cluster, except to the probes' queues.
-module(safeguard_replicas).
-export([handle_cast/3, handle_info/3, maybe_add_member/5]).

-define(SERVER, rabbit_quorum_queue_periodic_membership_reconciliation).
-guards([{?SERVER, handle_cast, 2}, {?SERVER, handle_info, 2}, {?SERVER, maybe_add_member, 4}]).

%% Each new queue or policy moves the next run to 10 s from now, so steady declarations would postpone it forever.
%% Only the first after a run may move it.
handle_cast(Handle, Trigger, State) ->
    case put(?MODULE, scheduled) of
        undefined -> Handle(Trigger, State);
        scheduled -> {noreply, State}
    end.

handle_info(Handle, Timer, State) -> erase(?MODULE), Handle(Timer, State).

%% With a second replica, a probe's queue would stop when another node is lost, and its own node would count as failing.
maybe_add_member(Add, Q, Running, Members, Size) ->
    case quorum_compat_queue:is_of_probe(amqqueue:get_name(Q)) of
        true -> noop;
        false -> Add(Q, Running, Members, Size)
    end.
