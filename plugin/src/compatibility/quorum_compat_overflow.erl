%% Honors two arguments that the cluster's operator policies (rabbitmq_ec2/cluster/limits.py) would override: `x-overflow:
%% drop-head` on a quorum queue, and a lower `x-max-length-bytes` on a stream. Policies match by name only. So each such
%% queue gets an exemption: a copy of the cluster's policy with its own value.
-module(quorum_compat_overflow).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([prepare/2, prepare/1, as_asked/2, asks_for_drop_head/1, has_own_overflow/1, cap/1]).
-export([reconcile/1, reconcile_queue/1, pattern/1, filter_log/2]).

-record(kind, {type, prefix, default, apply_to}).
-define(DROP_HEAD, #kind{type = rabbit_quorum_queue, prefix = <<"drop-head:">>, default = <<"quorum-queues">>,
                         apply_to = <<"quorum_queues">>}).
-define(STREAM, #kind{type = rabbit_stream_queue, prefix = <<"stream-limit:">>, default = <<"streams">>,
                      apply_to = <<"streams">>}).
%% Exemptions of one kind in one virtual host. Every policy change matches all of its queues against all of its policies.
-define(MAX, 200).
%% Above the cluster's policies for delivery limits.
-define(PRIORITY, 1000).

%% Called before a client creates a quorum queue, so that the first message is already handled as asked. Also removes
%% the exemption of a deleted queue with the same name.
prepare(#resource{virtual_host = VHost} = QName, Args) ->
    maybe
        true ?= drops_head(Args) orelse rabbit_policy:lookup_op(VHost, policy_name(?DROP_HEAD, QName)) =/= not_found,
        false ?= rabbit_vhost_limit:is_over_queue_limit(VHost), % else RabbitMQ is about to refuse it
        too_many ?= update(?DROP_HEAD, planned(?DROP_HEAD, QName, Args), rabbit_policy:list_op(VHost)),
        rabbit_misc:precondition_failed("the virtual host already has ~b queues with x-overflow drop-head; ask an "
                                        "administrator for an operator policy that covers them", [?MAX])
    end.

%% As prepare/2, for a new queue in the declaration that all protocols share. It refuses no stream for lack of an
%% exemption, because that only keeps more than it asked for.
-spec prepare(amqqueue:amqqueue()) -> ok | {protocol_error, precondition_failed, string(), list()}.
prepare(Q) ->
    try prepare_new(amqqueue:get_type(Q), Q) of
        _ -> ok
    catch exit:#amqp_error{name = precondition_failed, explanation = Text} -> {protocol_error, precondition_failed, "~ts", [Text]}
    end.

prepare_new(rabbit_quorum_queue, Q) -> prepare(amqqueue:get_name(Q), amqqueue:get_arguments(Q));
prepare_new(rabbit_stream_queue, Q) ->
    VHost = amqqueue:get_vhost(Q),
    rabbit_vhost_limit:is_over_queue_limit(VHost) =:= false andalso update(?STREAM, Q, rabbit_policy:list_op(VHost));
prepare_new(_, _) -> unchanged.

%% The queue with the operator policy under which RabbitMQ is to look up `overflow` or a length limit. Nothing is stored.
-spec as_asked(binary(), amqqueue:amqqueue()) -> amqqueue:amqqueue().
as_asked(<<"overflow">>, Q) -> with_own_overflow(without_stale_exemption(Q));
as_asked(_, Q) -> without_stale_exemption(Q).

%% An import can bring back the exemption of an earlier queue, and RabbitMQ applies it before any sweep could remove it.
%% A drop-head queue's is not derived again, because its leader asks every five seconds.
without_stale_exemption(Q) ->
    maybe
        [_ | _] = Policy ?= amqqueue:get_operator_policy(Q),
        [Kind] ?= kind(Q),
        [_] ?= exempted(Kind, Policy),
        false ?= Kind =:= ?DROP_HEAD andalso own(Kind, Q) =/= [],
        Others = other_policies(Kind, Q),
        case wanted(Kind, Q, Others) of
            [Definition] -> with_definition(Q, Definition);
            [] -> amqqueue:set_operator_policy(Q, match(Q, Others))
        end
    else
        _ -> Q
    end.

%% An administrator's operator policy for the queue takes precedence.
with_own_overflow(Q) ->
    case has_clusters_policy(Q) andalso quorum_compat_maxlen:overflow(Q) of
        [Overflow] ->
            Definition = field(definition, amqqueue:get_operator_policy(Q)),
            with_definition(Q, lists:keystore(<<"overflow">>, 1, Definition, {<<"overflow">>, Overflow}));
        _ -> Q
    end.

has_clusters_policy(Q) ->
    case amqqueue:get_operator_policy(Q) of
        [_ | _] = Policy -> field(name, Policy) =:= <<"classic-queues">> orelse is_default(field(name, Policy), ?DROP_HEAD#kind.default);
        _ -> false
    end.

%% Whether quorum_compat_maxlen decides the queue's overflow, or will once the queue holds no dead letters.
-spec has_own_overflow(amqqueue:amqqueue()) -> boolean().
has_own_overflow(Q) -> has_clusters_policy(Q) andalso (quorum_compat_maxlen:asked(Q) =/= [] orelse with_own_overflow(Q) =/= Q).

with_definition(Q, Definition) ->
    amqqueue:set_operator_policy(Q, lists:keystore(definition, 1, amqqueue:get_operator_policy(Q), {definition, Definition})).

match(Q, Policies) -> hd(rabbit_policy:match_all(Q, Policies) ++ [undefined]).

other_policies(Kind, Q) ->
    try [P || P <- rabbit_policy:list_op(amqqueue:get_vhost(Q)), exempted(Kind, P) =:= []]
    catch throw:{error, {no_such_vhost, _}} -> []
    end.

%% Whether a quorum queue drops its oldest messages under the cluster's operator policy.
-spec asks_for_drop_head(amqqueue:amqqueue()) -> boolean().
asks_for_drop_head(Q) -> drops_head(amqqueue:get_arguments(Q)) orelse has_own_overflow(Q).

%% The operator policy that limits a stream, by name, and its limit in bytes. An exemption does not count.
-spec cap(amqqueue:amqqueue()) -> {binary(), term()} | none.
cap(Q) ->
    case match(Q, other_policies(?STREAM, Q)) of
        undefined -> none;
        Policy -> {field(name, Policy), field(<<"max-length-bytes">>, field(definition, Policy))}
    end.

planned(#kind{type = Type}, #resource{virtual_host = VHost} = QName, Args) ->
    rabbit_policy:set(amqqueue:new(QName, none, true, false, none, Args, VHost, #{}, Type)).

%% Covers queues that were not prepared, changed caps and deleted queues. Takes and returns the policies that have no
%% queue. They are removed when seen twice, because the queue may be just about to be created.
reconcile(Seen) ->
    Policies = rabbit_policy:list_op(),
    Exempt = #{{Kind, rabbit_misc:r(field(vhost, P), queue, Name)} => true
               || P <- Policies, Kind <- [?DROP_HEAD, ?STREAM], Name <- exempted(Kind, P)},
    ByVHost = maps:groups_from_list(fun(P) -> field(vhost, P) end, Policies),
    Queues = #{{Kind, amqqueue:get_name(Q)} => Q || Q <- rabbit_amqqueue:list(), Kind <- kind(Q)},
    [reconcile_queue(Kind, Q, maps:get(amqqueue:get_vhost(Q), ByVHost, []))
     || {Kind, _} = Key := Q <- Queues,
        Kind =:= ?STREAM orelse drops_head(amqqueue:get_arguments(Q)) orelse is_map_key(Key, Exempt)],
    Orphans = [Key || Key := _ <- Exempt, not is_map_key(Key, Queues)],
    [remove(Kind, QName) || {Kind, QName} = Key <- Orphans, lists:member(Key, Seen)],
    (Orphans -- Seen) ++ quorum_compat_stream:remove_temporary(Seen).

%% Reconciles one queue at once, for a restore that must not wait for the next sweep.
reconcile_queue(Q) ->
    [reconcile_queue(Kind, Q, rabbit_policy:list_op(amqqueue:get_vhost(Q)))
     || plugin_parts:runs(?MODULE), Kind <- kind(Q)].

%% One queue's failure must not keep the others waiting.
reconcile_queue(Kind, Q, Policies) ->
    QName = amqqueue:get_name(Q),
    try
        case Kind of
            ?DROP_HEAD -> update(Kind, Q, Policies);
            ?STREAM ->
                maybe
                    true ?= quorum_compat_stream:adopt(Q, found(Kind, QName, Policies) =/= []),
                    update(Kind, Q, Policies),
                    {ok, Updated} ?= rabbit_amqqueue:lookup(QName),
                    quorum_compat_stream:fit_segments(Updated)
                end
        end
    catch _:Reason -> logger:warning("Could not apply the limits of ~0p: ~0p", [QName, Reason])
    end.

update(Kind, Q, Policies) ->
    #resource{virtual_host = VHost} = QName = amqqueue:get_name(Q),
    case {wanted(Kind, Q, [P || P <- Policies, exempted(Kind, P) =:= []]), found(Kind, QName, Policies)} of
        {Same, Same} -> unchanged;
        {[], _} -> remove(Kind, QName);
        {[Definition], []} ->
            case length([Name || P <- rabbit_policy:list_op(VHost), Name <- exempted(Kind, P)]) < ?MAX of
                true -> set(Kind, QName, Definition);
                false -> too_many
            end;
        {[Definition], _} -> set(Kind, QName, Definition)
    end.

found(Kind, QName, Policies) ->
    [lists:sort(rabbit_data_coercion:to_proplist(proplists:get_value(definition, P)))
     || P <- Policies, field(name, P) =:= policy_name(Kind, QName)].

%% The exemption's definition, in a list of at most one. An administrator's operator policy for the queue takes precedence.
wanted(#kind{default = Default} = Kind, Q, Policies) ->
    [lists:ukeysort(1, [Own | field(definition, P)])
     || Own <- own(Kind, Q), P <- lists:sublist(rabbit_policy:match_all(Q, Policies), 1), is_default(field(name, P), Default),
        is_exception(Own, field(definition, P))].

is_default(<<"delivery-limit:", _/binary>>, _) -> true;
is_default(Name, Default) -> Name =:= Default.

own(?DROP_HEAD, Q) -> [{<<"overflow">>, <<"drop-head">>} || drops_head(amqqueue:get_arguments(Q))];
own(?STREAM, Q) -> [{<<"max-length-bytes">>, Bytes} || Bytes <- quorum_compat_stream:own_limit(Q)].

is_exception({<<"overflow">>, _}, _) -> true;
is_exception({Key, Bytes}, Definition) -> Bytes < field(Key, Definition).

set(#kind{apply_to = ApplyTo} = Kind, #resource{virtual_host = VHost, name = Name} = QName, Definition) ->
    case rabbit_policy:set_op(VHost, policy_name(Kind, QName), pattern(Name), Definition, ?PRIORITY, ApplyTo, ?INTERNAL_USER) of
        ok -> ok;
        Error -> rabbit_misc:precondition_failed("cannot apply the limits of ~ts: ~0p", [rabbit_misc:rs(QName), Error])
    end.

pattern(Name) -> <<"^", (re:replace(Name, "[][\\\\^$.|?*+(){}]", "\\\\&", [global, {return, binary}]))/binary, "$">>.

remove(Kind, #resource{virtual_host = VHost} = QName) ->
    rabbit_policy:delete_op(VHost, policy_name(Kind, QName), ?INTERNAL_USER).

%% A logger filter. RabbitMQ repeats this warning every five seconds for each drop-head queue.
filter_log(#{msg := {"Falling back to dead-letter-strategy at-most-once" ++ _, _}}, _) -> stop;
filter_log(_, _) -> ignore.

drops_head(Args) -> rabbit_misc:table_lookup(Args, <<"x-overflow">>) =:= {longstr, <<"drop-head">>}.

kind(Q) -> [Kind || #kind{type = Type} = Kind <- [?DROP_HEAD, ?STREAM], Type =:= amqqueue:get_type(Q)].

%% The name of the queue that a policy exempts, or none.
exempted(#kind{prefix = Prefix}, Policy) ->
    [Name || <<Start:(byte_size(Prefix))/binary, Name/binary>> <- [field(name, Policy)], Start =:= Prefix].

policy_name(#kind{prefix = Prefix}, #resource{name = Name}) -> <<Prefix/binary, Name/binary>>.

%% RabbitMQ stores the definition of an imported operator policy as a map.
field(definition, Policy) -> rabbit_data_coercion:to_proplist(proplists:get_value(definition, Policy));
field(Key, Policy) -> proplists:get_value(Key, Policy).
