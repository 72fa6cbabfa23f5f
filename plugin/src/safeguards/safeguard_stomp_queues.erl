%% Gives STOMP clients the queues and the prefetch that they had before RabbitMQ 4.4. That series makes a subscription's
%% queue exclusive unless it is durable, and on `/exchange/` even then. A second subscriber is refused, and so is the first
%% if its queue exists from 4.3.
-module(safeguard_stomp_queues).
-export([new_amqqueue/5, default_params/2, lookup_or_declare/4, allow_prefetch/0]).

-rabbit_boot_step({?MODULE, [{description, "default of stomp.max_prefetch_count"},
                             {mfa, {?MODULE, allow_prefetch, []}},
                             {requires, pre_boot},
                             {enables, kernel_ready}]}).

%% The most that AMQP 0-9-1 can ask for. RabbitMQ 4.4 refuses a STOMP subscription above 4,000.
-define(PREFETCH, 65535).

%% Only a queue that a client's headers describe has `arguments`. The reply queue of `/temp-queue/` does not.
-spec new_amqqueue(fun(), binary() | undefined, atom(), list(), tuple()) -> amqqueue:amqqueue().
new_amqqueue(New, Name, Destination, Params, State) ->
    Stock = New(Name, Destination, Params, State),
    Shared = fun(Durable) ->
                     Flags = [{durable, true}, {exclusive, false}, {auto_delete, amqqueue:is_auto_delete(Stock)}],
                     Q = New(Name, Destination, Flags ++ Params, State),
                     case Durable of true -> Q; false -> transient(Q, Stock) end
             end,

    maybe
        {arguments, Args} ?= lists:keyfind(arguments, 1, Params),
        true ?= is_pid(amqqueue:get_exclusive_owner(Stock)),
        false ?= is_private(Stock, New(Name, Destination, Params, State)),
        IsReplicated = is_replicated(amqqueue:get_vhost(Stock), Args),
        true ?= IsReplicated orelse lists:member({exclusive, false}, Params),
        Shared(IsReplicated)
    else
        _ -> Stock
    end.

%% Only a random name differs between two calls. Nobody else can find that queue: see temporary_queues_stomp.
is_private(Q, Again) -> amqqueue:is_auto_delete(Q) andalso amqqueue:get_name(Q) =/= amqqueue:get_name(Again).

%% Whether the client asks for a replicated type, or gets it by default.
is_replicated(VHost, Args) ->
    Type = rabbit_amqqueue:get_queue_type(rabbit_amqqueue:augment_declare_args(VHost, true, false, false, Args)),
    Type =:= rabbit_quorum_queue orelse Type =:= rabbit_stream_queue.

transient(Q, Stock) ->
    amqqueue:new(amqqueue:get_name(Q), none, false, amqqueue:is_auto_delete(Q), none, amqqueue:get_arguments(Stock),
                 amqqueue:get_vhost(Q), amqqueue:get_options(Q), amqqueue:get_type(Stock)).

%% RabbitMQ treats a missing `exclusive` alike, but its default would hide a client's own `exclusive:false`.
-spec default_params(fun(), term()) -> list().
default_params(Defaults, Destination) -> lists:delete({exclusive, false}, Defaults(Destination)).

%% An existing queue is not declared again, so nothing else would restart its `x-expires`. The client is authorized by now.
-spec lookup_or_declare(fun(), amqqueue:amqqueue(), term(), term()) -> term().
lookup_or_declare(Declare, Q, User, Context) ->
    _ = case plugin_parts:runs(quorum_compat) of
            true -> quorum_compat_lease:renew(amqqueue:get_name(Q));
            false -> ok
        end,
    Declare(Q, User, Context).

%% RabbitMQ 4.3 refuses this key in rabbitmq.conf, and advanced.config would override the user's own value.
-spec allow_prefetch() -> ok.
allow_prefetch() ->
    case application:get_env(rabbitmq_stomp, max_prefetch_count) of
        undefined -> application:set_env(rabbitmq_stomp, max_prefetch_count, ?PREFETCH, [{persistent, true}]);
        {ok, _} -> ok
    end.
