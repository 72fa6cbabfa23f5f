%% Refuses the publishers of a virtual host whose queues hold more bytes than its tag `max-bytes=N` allows.
%%
%% Only a client's publish is refused, before any queue has seen it. No queue's limits change, so nothing stored is dropped,
%% and dead letters and due delayed messages keep moving. Streams are left out: consuming frees nothing in them.
%%
%% Each node reads the statistics of the queues that it leads and sends them to its peers, so none waits for another.
%% The sizes that vhost_growth has just measured replace those statistics.
-module(vhost_budget).
-behaviour(gen_server).
-behaviour(rabbit_msg_interceptor).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("amqp10_common/include/amqp10_framing.hrl").
-export([register/0, unregister/0, intercept/4, is_over/1, verdict/2, limits/1, tags/2, is_will/0, short_name/1]).
-export([measured/1, entry/3]).
-export([start_link/0, init/1, handle_call/3, handle_cast/2, handle_info/2]).

-rabbit_boot_step({?MODULE, [{description, "byte budgets of virtual hosts"},
                             {mfa, {?MODULE, register, []}},
                             {cleanup, {?MODULE, unregister, []}},
                             {requires, rabbit_registry},
                             {enables, recovery}]}).

%% Milliseconds between two sums, and for which a peer's report counts. By then a lost peer's queues have new leaders.
-define(EVERY, 2000).
-define(RECENT, 20000).
%% Milliseconds for which a measurement counts. The next one normally comes within 2 s.
-define(FRESH, 7000).
%% Queues with consumers stay open while together they hold at most this share of the budget, and all queues at most this
%% multiple of it. Without the ceiling, a consumer could move any amount from an open queue into one that nobody drains.
-define(RESERVE, 0.1).
-define(CEILING, 2).
%% Deliveries that one channel can save up: the most that a quorum queue sends without a prefetch limit.
-define(MAX_CREDIT, 2000).
%% messaging/pika_publisher.py and safeguard_shovels recognize this text. The name comes last, because AMQP cuts a reply at
%% 255 bytes.
-define(REFUSAL, "this team is over its budget of ~b bytes in all queues; consume or purge messages in virtual host '~ts'").
%% What a reply has left for the name.
-define(NAME_BYTES, 100).

register() -> rabbit_msg_interceptor:add([{?MODULE, #{}} || plugin_parts:runs(?MODULE)]).
unregister() -> rabbit_msg_interceptor:remove([{?MODULE, #{}}]).

%% ---- In a client's channel or session ----

%% Each delivery earns one publish. Otherwise a consumer that forwards or retries messages could not drain its queue.
intercept(Msg, _, outgoing, _) ->
    put(?MODULE, min(credit() + 1, ?MAX_CREDIT)),
    Msg;
intercept(Msg, #{vhost := VHost, protocol := Protocol}, incoming, _) ->
    vhost_retained_limit:check(Msg, VHost, Protocol),
    case credit() of
        0 -> [refuse(Protocol, [Budget, short_name(VHost)]) || {_, Budget} <- lookup(VHost), reaches_closed_queue(Msg, VHost)];
        Credit -> put(?MODULE, Credit - 1)
    end,
    Msg.

credit() -> case get(?MODULE) of undefined -> 0; Credit -> Credit end.

is_over(VHost) -> lookup(VHost) =/= [].

lookup(Key) -> try ets:lookup(?MODULE, Key) catch error:badarg -> [] end. % the part is not running

reaches_closed_queue(Msg, VHost) ->
    case rabbit_exchange:lookup(rabbit_misc:r(VHost, exchange, mc:exchange(Msg))) of
        {ok, X} -> lists:any(fun is_closed/1, rabbit_exchange:route(X, Msg));
        _ -> true
    end.

is_closed(QName) ->
    case rabbit_amqqueue:lookup(QName) of
        {ok, Q} -> is_counted(Q) andalso lookup(QName) =:= [];
        _ -> false
    end.

is_counted(Q) -> lists:member(amqqueue:get_type(Q), [rabbit_quorum_queue, rabbit_classic_queue]).

%% An interceptor cannot nack. AMQP 1.0 loses only the link (link_error/3, rabbit_amqp_session.erl).
refuse(amqp10, Args) ->
    throw({link_error, #'v1_0.error'{condition = ?V_1_0_AMQP_ERROR_RESOURCE_LIMIT_EXCEEDED,
                                     description = {utf8, unicode:characters_to_binary(io_lib:format(?REFUSAL, Args))}}});
refuse(Protocol, Args) when Protocol =:= amqp091; Protocol =:= stomp -> rabbit_misc:precondition_failed(?REFUSAL, Args);
refuse(_, [_, VHost]) -> is_will() orelse exit({shutdown, {over_budget, VHost}}).

%% RabbitMQ cuts a reply at 255 characters, and crashes if those are more than 255 bytes.
-spec short_name(binary()) -> binary().
short_name(VHost) when byte_size(VHost) =< ?NAME_BYTES -> VHost;
short_name(VHost) ->
    case unicode:characters_to_binary(binary:part(VHost, 0, ?NAME_BYTES)) of
        {_, WholeCharacters, _} -> <<WholeCharacters/binary, "...">>;
        Start -> <<Start/binary, "...">>
    end.

%% No client is left to publish an MQTT will again. Its connection has unregistered itself by then.
%% Registering and unregistering are casts, so a call to the same process first waits until they have taken effect.
is_will() ->
    case get('$initial_call') of
        {rabbit_mqtt_reader, _, _} ->
            _ = (catch sys:statistics(pg_local, get, 10000)),
            not lists:member(self(), rabbit_networking:local_non_amqp_connections());
        _ -> false
    end.

%% ---- Summing queue sizes ----

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).

%% Replaces this node's last measurements on all nodes. One of release 0.13 ignores them.
-spec measured(#{rabbit_amqqueue:name() => {non_neg_integer(), boolean()}}) -> ok.
measured(Queues) -> tell([node() | nodes()], {measured, node(), Queues}).

tell(Nodes, Report) -> lists:foreach(fun(Node) -> erlang:send({?MODULE, Node}, Report, [noconnect, nosuspend]) end, Nodes).

init([]) ->
    _ = ets:new(?MODULE, [named_table, {read_concurrency, true}]),
    vhost_client_limits:create_table(),
    self() ! sum,
    {ok, #{}}.

handle_call(_, _, Reports) -> {reply, ok, Reports}.
handle_cast(_, Reports) -> {noreply, Reports}.

handle_info({led, Node, Queues}, Reports) ->
    {noreply, with_report({led, Node}, Queues, Reports)};
handle_info({measured, Node, Queues}, Reports) ->
    {noreply, check(fun(_, Known) -> Known end, with_report({measured, Node}, Queues, Reports))};
handle_info(sum, Earlier) ->
    Reports = check(fun report_led/2, Earlier),
    vhost_client_limits:start(),
    erlang:send_after(?EVERY, self(), sum),
    {noreply, Reports};
handle_info(_, Reports) -> {noreply, Reports}.

with_report(Source, Queues, Reports) -> Reports#{Source => {erlang:monotonic_time(millisecond), Queues}}.

%% It is normal for this to fail while the metadata store has no leader. The last verdicts then stay.
check(Update, Earlier) ->
    Now = erlang:monotonic_time(millisecond),
    Current = maps:filter(fun({led, _}, {At, _}) -> Now - At < ?RECENT; ({measured, _}, {At, _}) -> Now - At < ?FRESH end, Earlier),

    try
        Budgets = limits(<<"max-bytes">>),
        Reports = Update(Budgets, Current),
        sum(Budgets, Reports),
        Reports
    catch Class:Reason ->
        logger:warning("Could not check the budgets: ~0p", [{Class, Reason}]),
        Current
    end.

report_led(Budgets, Reports) when map_size(Budgets) =:= 0 ->
    Reports;
report_led(Budgets, Reports) ->
    Led = led_queues(Budgets),
    tell(nodes(), {led, node(), Led}),
    with_report({led, node()}, Led, Reports).

%% By virtual host, the number in its tag `Name=N`, which rabbitmq_ec2/node/reconcile/limits.py sets.
limits(Name) ->
    #{vhost:get_name(VHost) => Limit || VHost <- rabbit_vhost:all(), Limit <- tags(Name, VHost)}.

tags(Name, VHost) ->
    [Limit || Tag <- as_list(vhost:get_tags(VHost)), [Key, Digits] <- [binary:split(rabbit_data_coercion:to_binary(Tag), <<"=">>)],
              Key =:= Name, {Limit, <<>>} <- [string:to_integer(Digits)], is_integer(Limit)].

%% An import stores a virtual host's tags as its file has them: a list, comma-separated text, or null.
as_list(Tags) when is_list(Tags) -> Tags;
as_list(<<Tags/binary>>) -> [string:trim(Tag) || Tag <- binary:split(Tags, <<",">>, [global])];
as_list(_) -> [].

sum(Budgets, Reports) ->
    %% After a leader change two nodes may report one queue. The later report counts, and a measurement before either.
    InOrder = lists:sort([{Kind =:= measured, At, Queues} || {Kind, _} := {At, Queues} <- Reports]),
    All = lists:foldl(fun({_, _, Queues}, Found) -> maps:merge(Found, Queues) end, #{}, InOrder),
    ByVHost = maps:groups_from_list(fun({QName, _}) -> QName#resource.virtual_host end, maps:to_list(All)),
    store([Row || VHost := Budget <- Budgets, {over, Open} <- [verdict(Budget, maps:get(VHost, ByVHost, []))],
                  Row <- [{VHost, Budget} | [{QName, open} || QName <- Open]]]).

%% {Bytes, IsConsumed}. A delayed exchange's queue always has a consumer, which says nothing about its draining.
-spec entry(rabbit_amqqueue:name(), non_neg_integer(), non_neg_integer()) -> {non_neg_integer(), boolean()}.
entry(QName, Bytes, Consumers) -> {Bytes, Consumers > 0 andalso not delayed_exchange_queue:is_delay_queue(QName)}.

led_queues(Budgets) ->
    Match = [{{rabbit_misc:r('$1', queue, '_'), '_', 0}, [{is_map_key, '$1', {const, Budgets}}], ['$_']}],
    #{QName => entry(QName, Bytes, proplists:get_value(consumers, Infos, 0))
      || {QName, Infos, _} <- ets:select(queue_metrics, Match),
         {message_bytes, Bytes} <- Infos, is_integer(Bytes),
         {ok, Q} <- [rabbit_amqqueue:lookup(QName)], is_counted(Q), amqqueue:qnode(Q) =:= node()}.

%% `within`, or {over, Open}: the smallest queues with consumers. Replies and the later stages of a pipeline go there.
verdict(Budget, Queues) ->
    case lists:sum([Bytes || {_, {Bytes, _}} <- Queues]) of
        Sum when Sum =< Budget -> within;
        Sum when Sum > Budget * ?CEILING -> {over, []};
        _ -> {over, fitting(lists:sort([{Bytes, QName} || {QName, {Bytes, true}} <- Queues]), Budget * ?RESERVE)}
    end.

fitting([{Bytes, QName} | Rest], Room) when Bytes =< Room -> [QName | fitting(Rest, Room - Bytes)];
fitting(_, _) -> [].

store(Rows) ->
    New = maps:from_list(Rows),
    [logger:warning("Refusing publishers: " ?REFUSAL, [Budget, VHost]) || <<VHost/binary>> := Budget <- New, not is_over(VHost)],
    ets:insert(?MODULE, Rows),
    [ets:delete(?MODULE, Key) || {Key, _} <- ets:tab2list(?MODULE), not is_map_key(Key, New)].
