%% Releases the publishers that a full quorum queue refused before a policy gave it drop-head. RabbitMQ releases them
%% only when the queue drains under reject-publish, or loses its limits (evaluate_limit0/4, rabbit_fifo.erl).
-module(quorum_compat_publishers).
-export([release/1]).

-define(LIMITS, [<<"max-length">>, <<"max-length-bytes">>, <<"x-max-length">>, <<"x-max-length-bytes">>]).
-define(DEAD_LETTERING, [<<"overflow">>, <<"dead-letter-exchange">>, <<"dead-letter-strategy">>]).

%% By queue, RabbitMQ's count of its policy changes when it last needed nothing.
-type versions() :: #{term() => non_neg_integer()}.

%% Takes the result of its previous call. A queue that does not answer delays no other, and is tried again next time.
-spec release(versions()) -> versions().
release(Before) ->
    Queues = [Q || Q <- rabbit_amqqueue:list(), amqqueue:get_type(Q) =:= rabbit_quorum_queue],
    Now = #{key(Q) => amqqueue:get_policy_version(Q) || Q <- Queues},

    Requests = [{key(Q), erpc:send_request(node(), fun() -> try_release(Q) end)}
                || Q <- Queues, may_have_switched(Q, maps:get(key(Q), Before, unknown))],
    Failed = [Key || {Key, Request} <- Requests, erpc:receive_response(Request) =:= unavailable],

    maps:merge(maps:without(Failed, Now), maps:with(Failed, Before)).

%% The replicas' IDs in the type state tell a queue from a deleted one of the same name. A queue that gets its
%% drop-head from quorum_compat_maxlen also switches when it is adopted, loses a leader of an earlier release, or
%% has been paused for a restore.
key(Q) ->
    Leaders = [{amqqueue:get_pid(Q), quorum_compat_marks:paused_until(Q)} || _ <- quorum_compat_maxlen:asked(Q)],
    {amqqueue:get_name(Q), erlang:phash2(amqqueue:get_type_state(Q)), Leaders}.

may_have_switched(Q, unknown) ->
    (amqqueue:get_policy_version(Q) > 0 orelse quorum_compat_maxlen:asked(Q) =/= []) andalso wants_drop_head(Q);
may_have_switched(Q, Version) ->
    case amqqueue:get_policy_version(Q) - Version of
        0 -> false;
        1 -> wants_drop_head(Q);
        _ -> true % It may have drained under drop-head in between.
    end.

wants_drop_head(Q) -> quorum_compat_overflow:has_own_overflow(Q) orelse drops_head(Q).

drops_head(Q) -> of_policies(<<"overflow">>, Q) =/= <<"reject-publish">>.

%% The argument counts only if no policy has the key.
of_policies(Key, Q) -> rabbit_queue_type_util:args_policy_lookup(Key, fun(Policy, _Argument) -> Policy end, Q).

%% A queue switches only when it holds no dead letters, and by itself only at its leader's next tick.
try_release(Q) ->
    DropsHead = drops_head(Q),
    case (DropsHead orelse not wants_drop_head(Q)) andalso quorum_compat_queue:query(Q, overview) of
        false -> unavailable;
        {ok, #{num_enqueuers := 0, config := #{overflow_strategy := Applied}}} when DropsHead =:= (Applied =:= drop_head) -> ok;
        {ok, Overview} ->
            %% A full queue that rejects publishes releases its publishers itself when it drains.
            case DropsHead orelse not quorum_compat_tx:is_full(Overview) of
                true -> lift_limits_once(Q);
                false -> ok
            end;
        Failure -> Failure
    end.

%% If the second command is lost, RabbitMQ applies the policy again at the leader's next tick.
lift_limits_once(Q) ->
    configure(Q, fun without_limits/1),
    configure(Q, fun(Unchanged) -> Unchanged end).

%% Reads the queue again, so that it does not undo a policy that has changed meanwhile.
configure(Q, Change) ->
    case quorum_compat_queue:lookup(amqqueue:get_name(Q)) of
        {ok, Current} -> rabbit_quorum_queue:policy_changed(amqqueue:set_pid(Change(Current), quorum_compat_queue:leader(Current)));
        none -> ok
    end.

%% The guard of args_policy_lookup/3 supplies values that no policy has. Losing one would delete held dead letters.
without_limits(Q) ->
    Definition = case rabbit_policy:effective_definition(Q) of
                     undefined -> [];
                     ListOrMap -> rabbit_data_coercion:to_proplist(ListOrMap)
                 end,
    InEffect = [{Key, Value} || Key <- ?DEAD_LETTERING, Value <- [of_policies(Key, Q)], Value =/= undefined],

    WithPolicy = amqqueue:set_policy(Q, [{definition, unlimited(lists:ukeysort(1, InEffect ++ Definition))}]),
    amqqueue:set_arguments(amqqueue:set_operator_policy(WithPolicy, undefined), unlimited(amqqueue:get_arguments(Q))).

unlimited(Settings) -> [Setting || Setting <- Settings, not lists:member(element(1, Setting), ?LIMITS)].
