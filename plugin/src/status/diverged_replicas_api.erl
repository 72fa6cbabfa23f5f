%% GET /api/diverged-replicas: the quorum queues whose replicas do not hold the same messages, for monitoring users.
%%
%% It only reads, and asks peers only what every release answers. A node that does not answer in time is not named.
-module(diverged_replicas_api).
-behaviour(rabbit_mgmt_extension).
-include_lib("rabbit_common/include/resource.hrl").
-include_lib("rabbitmq_management_agent/include/rabbit_mgmt_records.hrl").
-export([dispatcher/0, web_ui/0, init/2, is_authorized/2, content_types_provided/2, read/2]).

%% Milliseconds for a call, and for all queues, within the client's 10 s.
-define(STEP, 1000).
-define(TIME, 6000).
%% Queues that are compared at once.
-define(AT_ONCE, 16).
%% A busy queue's replicas are seldom at the same index, so they are asked this often.
-define(ROUNDS, 5).

-spec dispatcher() -> list().
dispatcher() -> [{"/diverged-replicas", ?MODULE, []}].

-spec web_ui() -> list().
web_ui() -> [{javascript, []}].

-spec init(term(), term()) -> {cowboy_rest, term(), tuple()}.
init(Req, _) -> {cowboy_rest, Req, #context{}}.

-spec is_authorized(term(), tuple()) -> tuple().
is_authorized(Req, Context) -> rabbit_mgmt_util:is_authorized_monitor(Req, Context).

-spec content_types_provided(term(), tuple()) -> tuple().
content_types_provided(Req, Context) -> {[{<<"application/json">>, read}], Req, Context}.

%% A queue for which there was no time has null in place of the nodes.
-spec read(term(), tuple()) -> {iodata(), term(), tuple()}.
read(Req, Context) ->
    Deadline = erlang:monotonic_time(millisecond) + ?TIME,
    Queues = rabbit_amqqueue:list_by_type(rabbit_quorum_queue),
    Ids = registered_ids(),

    Shares = maps:groups_from_list(fun(_) -> rand:uniform(?AT_ONCE) end, Queues),
    Requests = [erpc:send_request(node(), fun() -> [{Q, diverged(Q, Ids, Deadline)} || Q <- Share] end) || _ := Share <- Shares],
    Results = lists:flatmap(fun erpc:receive_response/1, Requests),

    Items = [message_backup_text:escape(#{vhost => VHost, name => Name, nodes => Nodes})
             || {Q, Nodes} <- Results, Nodes =/= [], #resource{virtual_host = VHost, name = Name} <- [amqqueue:get_name(Q)]],
    {rabbit_json:encode(Items), Req, Context}.

%% By node and internal name.
registered_ids() ->
    Nodes = [node() | nodes()],
    Answers = erpc:multicall(Nodes, ra_directory, list_registered, [quorum_queues], ?STEP),
    #{Node => maps:from_list(Replicas) || {Node, {ok, Replicas}} <- lists:zip(Nodes, Answers)}.

diverged(Q, Ids, Deadline) ->
    {Name, _} = amqqueue:get_pid(Q),
    Nodes = [Node || Node <- rabbit_queue_type:get_nodes(Q), is_map_key(Node, Ids)],
    Foreign = [Node || Node := Recorded <- quorum_names:recorded_ids(Q), #{Node := #{Name := Id}} <- [Ids], Id =/= Recorded],

    case Foreign of
        [] -> compare(Name, Nodes, ?ROUNDS, Deadline);
        _ -> [Node || Node <- Foreign, is_still_foreign(amqqueue:get_name(Q), Node)]
    end.

%% The queue may have been declared again between the two lists.
is_still_foreign(QName, Node) ->
    try
        ok = plugin_metadata:catch_up(?STEP),
        {ok, Q} = quorum_compat_queue:lookup(QName),
        Id = erpc:call(Node, ra_directory, uid_of, [quorum_queues, element(1, amqqueue:get_pid(Q))], ?STEP),
        not lists:member(Id, [undefined, map_get(Node, quorum_names:recorded_ids(Q))])
    catch _:_ -> false
    end.

%% Replicas that have applied the same number of entries must have the same state.
compare(_, Nodes, Rounds, _) when length(Nodes) < 2; Rounds =:= 0 ->
    [];
compare(Name, Nodes, Rounds, Deadline) ->
    case erlang:monotonic_time(millisecond) < Deadline of
        true ->
            States = [{Index, {Count, Bytes}, Node}
                      || Node <- Nodes,
                         {ok, Index, #{num_ready_messages := Count, enqueue_message_bytes := Bytes}} <-
                             [quorum_compat_queue:ask({Name, Node}, overview, [], ?STEP)]],
            case lists:usort([Index || {Index, _, _} <- States]) of
                [_] -> outvoted([{Contents, Node} || {_, Contents, Node} <- States]);
                _ -> compare(Name, [Node || {_, _, Node} <- States], Rounds - 1, Deadline)
            end;
        false ->
            null
    end.

%% All nodes, if no contents have a majority.
outvoted(States) ->
    [Node || {Contents, Node} <- States, 2 * length(proplists:get_all_values(Contents, States)) =< length(States)].
