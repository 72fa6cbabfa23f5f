%% Finds the queue whose consumer parked a letter from a retry loop. Compare messaging/retry_loop.py.
%%
%% Such a letter last died in the loop's wait queue. Sent there, it would be dropped if the next queue is full or the wait
%% queue expires, and would never leave if each message brings its own TTL. So it goes where the wait queue would send it.
%% If that is not known, it stays. With its TTL restored, it would expire in an ordinary queue that looks the same.
-module(dead_letters_retry).
-include_lib("rabbit/include/mc.hrl").
-include_lib("rabbit_common/include/rabbit.hrl").
-export([forwarding/2, next/2, would_block/2]).
-export_type([forwarding/0]).

%% DEAD_LETTER, UNROUTABLE and DISCARD, rabbitmq_ec2/cluster/limits.py
-define(CLUSTERS_QUEUES, [<<"dead-letter">>, <<"unroutable">>, <<"dead-letter.discard">>]).
%% Those and FILTER. A queue that dead-letters to one of them has nothing to pass on to an application.
-define(CLUSTERS_EXCHANGES, [<<"dead-letter.filter">> | ?CLUSTERS_QUEUES]).
%% Routing through these changes nothing, and has the same result in a dry run.
-define(PLAIN_TYPES, [direct, fanout, topic, headers]).

-record(forwarding, {name :: binary(), exchange :: #exchange{} | undefined,
                     key :: binary() | undefined, has_ttl :: boolean(), force :: boolean()}).
-opaque forwarding() :: #forwarding{} | none.

%% How a queue without consumers passes expired messages on. With Force, only a letter's history can show a retry loop.
-spec forwarding(rabbit_amqqueue:name(), Force :: boolean()) -> forwarding().
forwarding(QName, Force) ->
    maybe
        {ok, Q} ?= rabbit_amqqueue:lookup(QName),
        <<Name/binary>> ?= setting(<<"dead-letter-exchange">>, Q),
        false ?= try dead_letters_target:is_consumed(Q) catch _:_ -> unknown end,

        #forwarding{name = Name, exchange = plain_exchange(rabbit_misc:r(QName, exchange, Name)),
                    key = setting(<<"dead-letter-routing-key">>, Q),
                    has_ttl = is_integer(setting(<<"message-ttl">>, Q)), force = Force}
    else
        _ -> none
    end.

plain_exchange(XName) ->
    maybe
        {ok, #exchange{type = Type} = Exchange} ?= rabbit_exchange:lookup(XName),
        true ?= lists:member(Type, ?PLAIN_TYPES),
        Exchange
    else
        _ -> undefined
    end.

%% Whether the letter's queue may be a wait queue in which it would never expire, and so hold up the messages behind it.
-spec would_block(mc:state(), forwarding()) -> boolean().
would_block(Letter, #forwarding{name = Name, key = Key, has_ttl = false, force = false}) ->
    {_, Reason} = dead_letters_message:origin(Letter),
    WasWaiting = Reason =:= <<"expired">> orelse dead_letters_message:had_own_ttl(Letter),
    EndsInCluster = case Name of
                        <<>> -> lists:member(Key, ?CLUSTERS_QUEUES);
                        _ -> lists:member(Name, ?CLUSTERS_EXCHANGES)
                    end,
    WasWaiting andalso not EndsInCluster;
would_block(_, _) ->
    false.

%% The application's queue for a letter that expired, and the message with the route on which it arrived there.
-spec next(mc:state(), forwarding()) -> {Queue :: binary(), mc:state()} | none.
next(_, none) -> none;
next(_, #forwarding{exchange = undefined}) -> none;
next(Letter, #forwarding{exchange = Exchange, force = Force} = Forwarding) ->
    Msg = forwarded(dead_letters_message:revived(Letter), Forwarding),
    Queues = [Name || #resource{name = Name} <- rabbit_exchange:route(Exchange, Msg, #{})],
    IsOfApplication = Queues -- ?CLUSTERS_QUEUES =:= Queues,
    FailedIn = [Name || Name <- Queues, lists:member(Name, dead_letters_message:failed_in(Letter))],

    case {FailedIn, Queues} of
        {[Queue], _} when IsOfApplication -> {Queue, Msg};
        {_, [Queue]} when IsOfApplication, not Force -> {Queue, Msg};
        _ -> none
    end.

forwarded(Msg, #forwarding{name = Name, key = Key}) ->
    Keys = case Key of undefined -> mc:routing_keys(Msg); _ -> [Key] end,
    mc:set_annotation(?ANN_ROUTING_KEYS, Keys, mc:set_annotation(?ANN_EXCHANGE, Name, Msg)).

setting(Name, Q) -> rabbit_queue_type_util:args_policy_lookup(Name, fun(_Policy, Argument) -> Argument end, Q).
