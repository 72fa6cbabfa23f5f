%% Keeps another broker's shovel from using up a delivery limit here while its destination is full.
%%
%% From RabbitMQ 4.3.7 on, a shovel with an AMQP 0-9-1 source requeues with basic.reject, and only after a refusal. That is
%% treated as the basic.nack of earlier shovels. A shovel is known by the client properties of its connection.
%% safeguard_remote_amqp10_shovels does the same for an AMQP 1.0 source.
-module(safeguard_remote_shovels).
-export([reject/5, exemption/0]).

-internals([{ch, cfg}, {ch, consumer_mapping}, {conf, conn_pid}]).

-spec reject(fun(), non_neg_integer(), term(), boolean(), tuple()) -> term().
reject(Reject, Tag, {modify, true, false, _} = Failed, Multiple, Channel) ->
    case is_shovel(field(conf, conn_pid, field(ch, cfg, Channel))) andalso not is_exempt(Channel) of
        true -> Reject(Tag, requeue, Multiple, Channel);
        false -> Reject(Tag, Failed, Multiple, Channel)
    end;
reject(Reject, Tag, Operation, Multiple, Channel) ->
    Reject(Tag, Operation, Multiple, Channel).

%% The consumer argument of a shovel that rejects only what should count (safeguard_shovels).
-spec exemption() -> {binary(), bool, true}.
exemption() -> {<<"x-rejections-count">>, bool, true}.

is_exempt(Channel) ->
    HasExemption = fun({_, {_, _, _, Arguments}}) -> lists:member(exemption(), Arguments);
                      (_) -> false
                   end,
    lists:any(HasExemption, maps:values(field(ch, consumer_mapping, Channel))).

is_shovel(Connection) ->
    maybe
        undefined ?= get(?MODULE),
        Properties = proplists:get_value(client_properties, ets:lookup_element(connection_created, Connection, 2, []), []),
        IsShovel = names_shovel([rabbit_misc:table_lookup(Properties, Key) || Key <- [<<"platform">>, <<"connection_name">>]]),
        put(?MODULE, IsShovel),
        IsShovel
    end.

names_shovel([{longstr, <<"Erlang">>}, {longstr, <<"Shovel ", _/binary>>}]) -> true;
names_shovel(_) -> false.

field(Record, Name, Value) -> element(safeguard_code:internal(rabbit_channel, {Record, Name}), Value).
