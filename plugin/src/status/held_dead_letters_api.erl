%% The quorum queues that hold dead letters until a target confirms them, for monitoring users. It only reads.
%%
%% GET /api/held-dead-letters         asks the queues whose last statistics showed any, which is cheap enough to poll
%% GET /api/held-dead-letters/VHOST   asks every queue, and also lists those that do not answer
%%
%% `Held` in rabbitmq_ec2/cluster/held_dead_letters.py describes the fields.
-module(held_dead_letters_api).
-behaviour(rabbit_mgmt_extension).
-include_lib("rabbit_common/include/resource.hrl").
-include_lib("rabbitmq_management_agent/include/rabbit_mgmt_records.hrl").
-export([dispatcher/0, web_ui/0, init/2, is_authorized/2, content_types_provided/2, read/2]).
%% For other nodes
-export([holding/0, forwarding/1]).

%% Milliseconds for each of three steps, within the agent's 10 s.
-define(TIMEOUT, 2500).

dispatcher() -> [{"/held-dead-letters", ?MODULE, []}, {"/held-dead-letters/:vhost", ?MODULE, []}].
web_ui() -> [{javascript, []}].

init(Req, _) -> {cowboy_rest, Req, #context{}}.
is_authorized(Req, Context) -> rabbit_mgmt_util:is_authorized_monitor(Req, Context).
content_types_provided(Req, Context) -> {[{<<"application/json">>, read}], Req, Context}.

read(Req, Context) ->
    Names = case cowboy_req:bindings(Req) of
                #{vhost := VHost} -> [amqqueue:get_name(Q) || Q <- rabbit_amqqueue:list(VHost)];
                _ -> [Name || {ok, Some} <- erpc:multicall([node() | nodes()], ?MODULE, holding, [], ?TIMEOUT), Name <- Some]
            end,
    Requests = [erpc:send_request(node(), fun() -> held(Q) end)
                || Name <- lists:usort(Names), {ok, Q} <- [quorum_compat_queue:lookup(Name)]],
    {rabbit_json:encode(lists:append([erpc:receive_response(Request) || Request <- Requests])), Req, Context}.

holding() ->
    [element(1, Row) || Row <- ets:tab2list(queue_metrics), proplists:get_value(messages_dlx, element(2, Row), 0) > 0].

held(Q) ->
    #resource{virtual_host = VHost, name = Name} = amqqueue:get_name(Q),
    Item = message_backup_text:escape(#{vhost => VHost, name => Name}),
    {Ra, Node} = Leader = quorum_compat_queue:leader(Q),
    case quorum_compat_queue:ask(Leader, overview, [], ?TIMEOUT) of
        {ok, _, #{num_discarded := 0, num_discard_checked_out := 0}} -> [];
        {ok, _, #{num_discarded := Behind, num_discard_checked_out := Offered}} ->
            {Seconds, SentAt} = try erpc:call(Node, ?MODULE, forwarding, [Ra], ?TIMEOUT) catch _:_ -> {null, null} end,
            [Item#{messages => Behind + Offered, seconds => Seconds,
                   exchange => setting(<<"dead-letter-exchange">>, Q), routing_key => setting(<<"dead-letter-routing-key">>, Q),
                   sent_at => case Behind of 0 -> SentAt; _ -> null end}];
        _ -> [Item#{messages => null, seconds => null, sent_at => null}]
    end.

%% Includes an inherited exchange, which RabbitMQ's own API does not show.
setting(Name, Q) ->
    case rabbit_queue_type_util:args_policy_lookup(Name, fun(_Policy, Argument) -> Argument end, Q) of
        <<Value/binary>> -> message_backup_text:escape(Value);
        _ -> null
    end.

forwarding(Ra) ->
    Letters = maps:values(map_get(pendings, worker_state(Ra))),
    Now = os:system_time(millisecond),
    Oldest = lists:min([Now | [map_get(consumed_at, Letter) || Letter <- Letters]]),
    Sent = [Letter || #{unsettled := [_ | _], rejected := []} = Letter <- Letters],
    {(Now - Oldest) div 1000, case Sent of [_ | _] = Letters -> Oldest; _ -> null end}.

%% Asks the dead-letter worker, which monitors its queue's leader (format_status/1, rabbit_fifo_dlx_worker.erl). Fails if
%% there is none, as between its crashes.
worker_state(Ra) ->
    {monitored_by, Watchers} = process_info(whereis(Ra), monitored_by),
    [Worker | _] = [Pid || Pid <- Watchers, is_pid(Pid), node(Pid) =:= node(),
                           element(1, proc_lib:translate_initial_call(Pid)) =:= rabbit_fifo_dlx_worker],
    {status, _, _, Status} = sys:get_status(Worker, ?TIMEOUT),
    [State] = [State || {data, [{"State", #{pendings := _} = State}]} <- lists:last(Status)],
    State.
