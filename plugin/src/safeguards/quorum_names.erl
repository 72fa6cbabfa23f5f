%% Keeps two quorum queues from getting one internal name.
%%
%% Ra knows a queue as VHOST_QUEUE, so `eu_orders` in `shop` and `orders` in `shop_eu` would be the same to it. RabbitMQ
%% fails the second declaration only if all of the first queue's replicas run. It replaces any that is stopped.
-module(quorum_names).
-include_lib("rabbit_common/include/resource.hrl").
-export([declare/2, is_taken/1, is_shared/1, recorded_ids/1, is_name_of/3]).

%% Milliseconds for the metadata store, as RabbitMQ allows it, and for a peer.
-define(FENCE, 30000).
-define(TIMEOUT, 5000).
%% Milliseconds for which a channel waits for a peer.
-define(LOOKUP, 1000).
%% Bytes. RabbitMQ replaces a longer internal name with a random one.
-define(LONGEST, 255).
%% The remedy comes first and the name last, because AMQP cuts a reply at 255 bytes.
-define(TAKEN, "choose another name: RabbitMQ joins a quorum queue's virtual host and name with '_', and ~ts already has "
               "the internal name '~ts'").

%% Returns the result of Declare(), or a refusal in the form of rabbit_queue_type:declare/2 if the name is taken.
%%
%% It runs in a process of its own. When Ra gives up on a slow replica, it still sends that replica's answer to the
%% declaring process later, and a channel or session would crash on it.
declare(QName, Declare) ->
    Request = erpc:send_request(node(), fun() ->
        try {returned, safeguard_incarnations:declare(fun() -> with_retry(QName, Declare) end)}
        catch Class:Reason:Stack -> {raised, Class, Reason, Stack}
        end
    end),

    case erpc:receive_response(Request) of
        {returned, Result} -> Result;
        {raised, Class, Reason, Stack} -> erlang:raise(Class, Reason, Stack)
    end.

%% Whether a result of declare/2 is its refusal of a name that is taken.
-spec is_taken(term()) -> boolean().
is_taken({protocol_error, precondition_failed, ?TAKEN, _}) -> true;
is_taken(_) -> false.

with_retry(QName, Declare) ->
    case unless_taken(QName, Declare) of
        {protocol_error, internal_error, _, [_, _, _, cluster_not_formed]} = Error ->
            case byte_size(internal(QName)) =< ?LONGEST of
                true -> locked(QName, fun() -> again(QName, Declare, Error) end, infinity);
                false -> Error
            end;
        Result -> Result
    end.

%% Whether another queue has this queue's internal name, as far as this node knows. Release 0.5 let that happen.
is_shared(QName) -> rivals(QName) =/= [].

%% The IDs of a quorum queue's replicas by node. None are recorded without the feature flag track_qq_members_uids.
-spec recorded_ids(tuple()) -> #{node() => binary()}.
recorded_ids(Q) -> case amqqueue:get_type_state(Q) of #{nodes := #{} = Ids} -> Ids; _ -> #{} end.

%% Whether a queue's replicas have this internal name. On release 0.13, a deleted queue's leader can write its own into the
%% record, until the real leader restores it. So the replicas on these nodes are also looked up by their IDs.
-spec is_name_of(tuple(), atom(), [node()]) -> boolean().
is_name_of(Q, Name, Nodes) ->
    HasName = fun({Node, Id}) -> rpc:call(Node, ra_directory, name_of, [quorum_queues, Id], ?LOOKUP) =:= Name end,
    element(1, amqqueue:get_pid(Q)) =:= Name orelse lists:any(HasName, maps:to_list(maps:with(Nodes, recorded_ids(Q)))).

%% Only a name that can be split so that it begins with another virtual host needs the lock and the fence. Clients that
%% declare one queue together wait only until it is recorded.
unless_taken(QName, Declare) ->
    case namesakes(QName) =:= [] orelse rabbit_amqqueue:exists(QName) of
        true -> Declare();
        false ->
            case locked(QName, fun() -> if_free(QName, Declare) end, 0) of
                aborted -> timer:sleep(20 + rand:uniform(100)), unless_taken(QName, Declare);
                Result -> Result
            end
    end.

if_free(QName, Declare) ->
    case plugin_metadata:catch_up(?FENCE) =:= ok andalso rivals(QName) of
        [] -> Declare();
        [_ | _] -> {protocol_error, precondition_failed, ?TAKEN, ["a queue in another virtual host", internal(QName)]};
        false -> {protocol_error, internal_error, "the metadata store timed out; declare ~ts again", [rabbit_misc:rs(QName)]}
    end.

%% A replica that starts late on a busy node, or outlives a deletion, keeps running and blocks its name. A queue's record
%% is written before its replicas start. So a replica that ran before a consistent read found no record has no queue.
%% It is only stopped, as a broker restart would do. Its files stay. safeguard_incarnations avoids those that it can see.
again(QName, Declare, Error) ->
    Name = binary_to_atom(internal(QName)),
    Nodes = [node() | nodes()],
    Running = [{Node, Pid} || {Node, {ok, Pid}} <- lists:zip(Nodes, erpc:multicall(Nodes, erlang, whereis, [Name], ?TIMEOUT)),
                              is_pid(Pid)],
    case Running of
        [] -> Error;
        _ -> if_free(QName, fun() -> without(Running, Name, QName, Declare) end)
    end.

without(Running, Name, QName, Declare) ->
    IsDeclared = rabbit_amqqueue:exists(QName),
    [begin
         logger:warning("Stopping the replica ~ts on ~ts, which belongs to no queue", [Name, Node]),
         ra:stop_server(quorum_queues, {Name, Node})
     end || not IsDeclared, {Node, Pid} <- Running, rpc:call(Node, erlang, whereis, [Name], ?TIMEOUT) =:= Pid],
    case not IsDeclared andalso lists:member({node(), whereis(Name)}, Running) of
        true -> {protocol_error, precondition_failed, ?TAKEN, ["a process of the broker", Name]};
        false -> Declare()
    end.

rivals(QName) ->
    [Q || Other <- namesakes(QName), {ok, Q} <- [quorum_compat_queue:lookup(Other)]].

%% The other names in existing virtual hosts that give the same internal name.
namesakes(QName) ->
    Internal = internal(QName),
    [Other || byte_size(Internal) =< ?LONGEST, {At, _} <- binary:matches(Internal, <<"_">>),
              <<Start:At/binary, "_", Name/binary>> <- [Internal],
              VHost <- [Start | [<<"/">> || Start =:= <<"%2F">>]], Other <- [QName#resource{virtual_host = VHost, name = Name}],
              Other =/= QName, internal(Other) =:= Internal, rabbit_vhost:exists(VHost)].

%% As qname_to_internal_name/1 of rabbit_queue_type_util.erl, which would create an atom for each refused name.
internal(#resource{virtual_host = <<"/">>, name = Name}) -> <<"%2F_", Name/binary>>;
internal(#resource{virtual_host = VHost, name = Name}) -> <<VHost/binary, "_", Name/binary>>.

locked(QName, Fun, Retries) -> global:trans({{?MODULE, internal(QName)}, self()}, Fun, [node() | nodes()], Retries).
