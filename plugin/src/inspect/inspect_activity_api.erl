%% POST /api/activity answers what the teams are doing, from all nodes that answer in time.
%%
%% {"vhost": null} gives the totals of each virtual host that the user may inspect. {"vhost": NAME} gives that one, with its
%% queues and connections.
-module(inspect_activity_api).
-behaviour(rabbit_mgmt_extension).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbitmq_management_agent/include/rabbit_mgmt_records.hrl").
-export([dispatcher/0, web_ui/0, init/2, allowed_methods/2, is_authorized/2, content_types_accepted/2, read/2]).

%% Milliseconds for all nodes, of which their measurement takes 1,000.
-define(TIMEOUT, 2500).
%% PROBE_VHOST, rabbitmq_ec2/cluster/limits.py
-define(PROBE_VHOST, <<"rabbitmq-ec2-probe">>).
-define(TEAM_COUNTS, [publish_rate, deliver_rate, bytes_in_rate, bytes_out_rate, connections, blocked_connections,
                      uncounted_connections, unroutable_returned, unroutable_dropped, channels, connect_rate,
                      unmeasured_connections]).
-define(UNSEEN, #{ready => null, unacknowledged => null, messages => null, consumers => null, bytes => null, memory => null}).

-spec dispatcher() -> [{string(), module(), []}].
dispatcher() ->
    case plugin_parts:runs(?MODULE) of
        true -> [{"/activity", ?MODULE, []}];
        false -> []
    end.

-spec web_ui() -> [{javascript, []}].
web_ui() -> [{javascript, []}].

-spec init(map(), []) -> {cowboy_rest, map(), #context{}}.
init(Req, _) -> {cowboy_rest, Req, #context{}}.

-spec allowed_methods(map(), #context{}) -> {[binary()], map(), #context{}}.
allowed_methods(Req, Context) -> {[<<"POST">>], Req, Context}.

-spec is_authorized(map(), #context{}) -> {term(), map(), #context{}}.
is_authorized(Req, Context) -> inspect_access:authenticate(Req, Context).

-spec content_types_accepted(map(), #context{}) -> {list(), map(), #context{}}.
content_types_accepted(Req, Context) -> {[{{<<"application">>, <<"json">>, '*'}, read}], Req, Context}.

-spec read(map(), #context{}) -> {term(), map(), #context{}}.
read(Req, #context{user = User} = Context) ->
    case inspect_slots:take(activity, User) of
        true -> answer(Req, Context);
        false ->
            Body = rabbit_json:encode(#{error => busy, reason => <<"this user has too many requests under way">>}),
            {stop, cowboy_req:reply(429, #{<<"content-type">> => <<"application/json">>}, Body, Req), Context}
    end.

answer(Req0, Context) ->
    {_, Body, Req} = cowboy_req:read_body(Req0, #{length => 4096}),
    Check = fun(Name) -> inspect_access:check(observe, Name, Req, Context) end,

    try map_get(<<"vhost">>, message_backup_text:unescape(rabbit_json:decode(Body))) of
        null ->
            Activity = activity(vhosts(fun(Name) -> Name =/= ?PROBE_VHOST andalso Check(Name) =:= ok end), false),
            #context{user = #user{tags = Tags}} = Context,
            reply(Activity#{is_confined := not rabbit_web_dispatch_access_control:is_monitor(Tags)}, Req, Context);
        <<Wanted/binary>> ->
            case Check(Wanted) of
                ok -> reply(activity(vhosts(fun(Name) -> Name =:= Wanted end), true), Req, Context);
                {refused, Why} -> inspect_access:refuse(Why, Req, Context)
            end;
        _ -> bad_request(Req, Context)
    catch _:_ -> bad_request(Req, Context)
    end.

bad_request(Req, Context) -> rabbit_mgmt_util:bad_request(<<"expected vhost, as a name or null">>, Req, Context).

reply(Document, Req, Context) ->
    Body = rabbit_json:encode(message_backup_text:escape(Document)),
    {stop, cowboy_req:reply(200, #{<<"content-type">> => <<"application/json">>}, Body, Req), Context}.

vhosts(IsWanted) -> [VHost || VHost <- rabbit_vhost:all(), IsWanted(vhost:get_name(VHost))].

activity(VHosts, HasDetails) ->
    Members = lists:usort([node() | rabbit_nodes:list_members()]),
    Connected = [Node || Node <- Members, lists:member(Node, nodes([this, visible]))],
    Names = lists:map(fun vhost:get_name/1, VHosts),
    Answers = lists:zip(Connected, erpc:multicall(Connected, inspect_activity, measure, [Names, HasDetails], ?TIMEOUT)),

    Reports = [Report || {_, {ok, Report}} <- Answers],
    Counts = lists:foldl(fun(#{counts := Own}, Sums) -> maps:merge_with(fun(_, A, B) -> A + B end, Own, Sums) end, #{}, Reports),
    Statistics = #{QName => Numbers || #{queues := Led} <- Reports, QName := Numbers <- Led},
    %% Not rabbit_amqqueue:list/0, which waits 10 s for a node that hangs.
    Queues = maps:groups_from_list(fun amqqueue:get_vhost/1, rabbit_db_queue:get_all()),

    Teams = [team(VHost, [queue(Q, Statistics, Counts) || Q <- maps:get(vhost:get_name(VHost), Queues, [])], Counts, HasDetails)
             || VHost <- VHosts],
    #{nodes => #{Node => node_state(proplists:get_value(Node, Answers)) || Node <- Members},
      alarms => lists:usort([Alarm || #{alarms := Alarms} <- Reports, Alarm <- Alarms]),
      teams => Teams, is_confined => false,
      connections => [Connection || #{connections := Own} <- Reports, Connection <- Own]}.

node_state({ok, _}) -> answered;
node_state({error, {erpc, timeout}}) -> late;
node_state({error, {exception, undef, _}}) -> earlier_release;
node_state({error, {exception, {badmatch, false}, _}}) -> away; % its broker starts or stops
node_state({error, {exception, _, _}}) -> failed;
node_state(_) -> away.

%% Like a budget, the backlog leaves out streams, which keep what has been read.
team(VHost, Queues, Counts, HasDetails) ->
    Name = vhost:get_name(VHost),
    Backlog = [Queue || #{type := Type} = Queue <- Queues, Type =/= stream],
    Totals = #{vhost => Name, owner => owner(vhost:get_description(VHost)), queue_count => length(Queues),
               unseen_queues => length([Queue || #{messages := null} = Queue <- Queues]),
               messages => total(messages, Backlog), bytes => total(bytes, Backlog), memory => total(memory, Queues),
               consumers => total(consumers, Queues),
               is_over_budget => vhost_budget:is_over(Name), queues => [Queue || HasDetails, Queue <- Queues]},
    maps:merge(Totals, counted(Name, ?TEAM_COUNTS, Counts)).

owner(<<Description/binary>>) -> Description;
owner(_) -> <<>>.

total(Field, Queues) -> lists:sum([N || #{Field := N} <- Queues, is_integer(N)]).

counted(Owner, Fields, Counts) -> #{Field => maps:get({Owner, Field}, Counts, 0) || Field <- Fields}.

queue(Q, Statistics, Counts) ->
    QName = amqqueue:get_name(Q),
    Numbers = maps:merge(maps:get(QName, Statistics, ?UNSEEN), counted(QName, [publish_rate, deliver_rate], Counts)),

    case delayed_exchange_queue:is_delay_queue(QName) of
        true -> Numbers#{name => (delayed_exchange_queue:exchange_of(QName))#resource.name, type => delayed, consumers := null};
        false -> Numbers#{name => QName#resource.name, type => type(amqqueue:get_type(Q))}
    end.

type(rabbit_quorum_queue) -> quorum;
type(rabbit_classic_queue) -> classic;
type(rabbit_stream_queue) -> stream;
type(rabbit_mqtt_qos0_queue) -> mqtt;
type(Other) -> Other.
