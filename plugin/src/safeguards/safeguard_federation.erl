%% Keeps a federated exchange's queue on the upstream broker for as long as a link will come back for it.
%%
%% RabbitMQ deletes that queue with its backlog whenever a link stops in order: in a drain, with its broker, after an error
%% on a channel, and at each write of its policy or upstream. Here such a link stops as if its `resource-cleanup-mode` were
%% `never`. Only the state of the stopping process changes, and no stored parameter.
-module(safeguard_federation).
-export([handle_cast/3, terminate/3]).

-internals([{state, upstream}, {state, connection}, {state, downstream_exchange}, {state, queue}, {state, upstream_params},
            {upstream_params, x_or_q}, {upstream_queue_name, 3}, {upstream, resource_cleanup_mode},
            {upstream, uris}, {upstream, exchange_name}, {upstream, expires}, {upstream, message_ttl}, {upstream, queue_type}]).

%% Milliseconds to wait for this node to learn of a deletion that another node has made.
-define(FENCE, 2000).

-spec handle_cast(fun(), term(), term()) -> term().
handle_cast(Handle, disconnect_for_shutdown = Request, State) ->
    case is_connected(State) of
        true -> Handle(Request, without_cleanup(State));
        false -> Handle(Request, State)
    end;
handle_cast(Handle, Request, State) ->
    Handle(Request, State).

-spec terminate(fun(), term(), term()) -> term().
terminate(Terminate, Reason, State) ->
    case is_connected(State) andalso not is_abandoned(State) of
        true -> Terminate(Reason, without_cleanup(State));
        false -> Terminate(Reason, State)
    end.

is_connected(State) -> element(1, State) =:= state andalso is_pid(field(connection, State)).

without_cleanup(State) ->
    Upstream = setelement(position(upstream, resource_cleanup_mode), field(upstream, State), never),
    setelement(position(state, upstream), State, Upstream).

%% Whether it is certain that no link will use this one's queue again.
is_abandoned(State) ->
    try
        ok = plugin_metadata:catch_up(?FENCE),
        Own = rabbit_federation_util:deobfuscate_upstream(field(upstream, State)),
        Upstreams = upstreams(field(downstream_exchange, State)),
        is_renamed(State) orelse not lists:any(fun(Upstream) -> has_same_queue(Own, Upstream) end, Upstreams)
    catch _:_ -> false % The reason can contain a password.
    end.

%% The queue is named after this cluster, whose name an import of another cluster's definitions can change.
is_renamed(State) ->
    QueueName = safeguard_code:internal(rabbit_federation_exchange_link, {upstream_queue_name, 3}),
    X = field(x_or_q, field(upstream_params, State)),
    Next = QueueName(rabbit_federation_util:name(X), rabbit_federation_util:vhost(X), field(downstream_exchange, State)),
    Next =/= field(queue, State).

upstreams(XName) ->
    case rabbit_exchange:lookup(XName) of
        {ok, X} -> rabbit_federation_upstream:for(X);
        {error, not_found} -> []
    end.

%% The last three are the queue's arguments. A link could not declare a queue that was left with other ones.
has_same_queue(Old, New) ->
    IsUnchanged = fun(Name) -> field(Name, Old) =:= field(Name, New) end,
    SharesBroker = not ordsets:is_disjoint(addresses(Old), addresses(New)),
    SharesBroker andalso lists:all(IsUnchanged, [exchange_name, expires, message_ttl, queue_type]).

addresses(Upstream) -> ordsets:from_list([rabbit_federation_upstream:remove_credentials(Uri) || Uri <- field(uris, Upstream)]).

field(Name, Record) -> element(position(element(1, Record), Name), Record).

position(Record, Name) -> safeguard_code:internal(rabbit_federation_exchange_link, {Record, Name}).
