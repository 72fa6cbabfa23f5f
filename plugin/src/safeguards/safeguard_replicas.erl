%% Keeps RabbitMQ's membership reconciliation adding missing replicas on a busy cluster, except to the probes' queues.
-module(safeguard_replicas).
-export([handle_cast/3, handle_info/3, maybe_add_member/5]).

%% Each new queue or policy moves the next run to 10 s from now, so steady declarations would postpone it forever.
%% Only the first after a run may move it.
handle_cast(Handle, {membership_reconciliation_trigger, _} = Trigger, State) ->
    case put(?MODULE, scheduled) of
        undefined -> Handle(Trigger, State);
        scheduled -> {noreply, State}
    end;
handle_cast(Handle, Other, State) -> Handle(Other, State).

handle_info(Handle, Timer, State) -> erase(?MODULE), Handle(Timer, State).

%% With a second replica, a probe's queue would stop when another node is lost, and its own node would count as failing.
maybe_add_member(Add, Q, Running, Members, Size) ->
    case try quorum_compat_queue:is_of_probe(amqqueue:get_name(Q)) catch error:_ -> false end of
        true -> noop;
        false -> Add(Q, Running, Members, Size)
    end.
