%% Turns a message that a full queue has refused into a dead letter for that queue's own exchange (safeguard_refusals).
-module(safeguard_spills).
-include_lib("rabbit/include/mc.hrl").
-include_lib("rabbit_common/include/resource.hrl").
-export([route/2, has_ttl/2]).

%% DISCARD, rabbitmq_ec2/cluster/limits.py
-define(DISCARD, <<"dead-letter.discard">>).

%% The letter and its target queues, as in rabbit_dead_letter:publish/5. That stores it whatever their limits.
-spec route(rabbit_amqqueue:name(), mc:state()) -> {ok, mc:state(), list()} | none.
route(QName, Msg) ->
    maybe
        {ok, Q} ?= rabbit_amqqueue:lookup(QName),
        true ?= queue_settings:has_own_exchange(Q),

        XName = rabbit_misc:r(QName, exchange, queue_settings:own(<<"dead-letter-exchange">>, Q)),
        Letter = letter(Msg, Q, XName),
        {ok, Letter, targets(Letter, QName, XName)}
    else
        _ -> none
    end.

%% Such a message may be a job that is to wait, and the exchange may lead to its workers.
-spec has_ttl(rabbit_amqqueue:name(), mc:state()) -> boolean().
has_ttl(QName, Msg) ->
    maybe
        undefined ?= mc:ttl(Msg),
        {ok, Q} ?= rabbit_amqqueue:lookup(QName),
        rabbit_queue_type_util:args_policy_lookup(<<"message-ttl">>, fun erlang:min/2, Q) =/= undefined
    else
        Other -> is_integer(Other)
    end.

letter(Msg, Q, #resource{name = Exchange}) ->
    Keys = case queue_settings:own(<<"dead-letter-routing-key">>, Q) of
               undefined -> mc:routing_keys(Msg);
               Key -> [Key]
           end,
    Dead = mc:set_ttl(undefined, mc:record_death(maxlen, (amqqueue:get_name(Q))#resource.name, Msg)),
    mc:set_annotation(?ANN_EXCHANGE, Exchange, mc:set_annotation(?ANN_ROUTING_KEYS, Keys, Dead)).

%% Where letters without a route are discarded or have no room, the publisher is told instead.
targets(Letter, QName, XName) ->
    Routed = case rabbit_exchange:lookup(XName) of
                 {ok, Exchange} -> routes(Exchange, Letter);
                 _ -> []
             end,
    {_, Allowed} = safeguard_cycles:preview(maxlen, Letter, Routed),

    case rabbit_db_queue:get_targets(Allowed) of
        [] ->
            Keepers = [safeguard_unrouted:last_resort(QName)] -- [QName#resource{name = ?DISCARD}],
            rabbit_db_queue:get_targets([Keeper || Keeper <- Keepers, safeguard_unrouted:has_room(Keeper, maxlen)]);
        Targets ->
            Targets
    end.

%% An exchange that the publisher has never heard of must not crash its channel.
routes(Exchange, Letter) ->
    try rabbit_exchange:route(Exchange, Letter, #{return_binding_keys => true})
    catch _:_ -> []
    end.
