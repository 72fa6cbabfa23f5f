%% Keeps the dead letters of a queue that dead-letters its overflow (quorum_compat_maxlen) if they have nowhere to go.
%% That queue cannot hold them, so they go to `dead-letter` while its exchange is missing, unbound or leads into a cycle.
-module(quorum_compat_unrouted).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([exchange/2, publish/3, targets/1]).

%% DEAD_LETTER, rabbitmq_ec2/cluster/limits.py
-define(DEAD_LETTER, <<"dead-letter">>).
%% A key of the process dictionary, because RabbitMQ does not pass a letter's queue to detect_cycles/3.
-define(SOURCE, {?MODULE, source}).

-type targets() :: {Cycles :: list(), Targets :: list()}.

%% The name to configure in place of the queue's own exchange. RabbitMQ drops a letter at once if that is missing.
-spec exchange(term(), amqqueue:amqqueue()) -> term().
exchange(Own, Q) ->
    Exists = fun(Name) -> rabbit_exchange:lookup(rabbit_misc:r(amqqueue:get_vhost(Q), exchange, Name)) =/= {error, not_found} end,
    case quorum_compat_overflow:dead_letters_overflow(Q) andalso not Exists(Own) andalso Exists(?DEAD_LETTER) of
        true -> ?DEAD_LETTER;
        false -> Own
    end.

%% Runs Publish(Exchange) for an at-most-once dead letter of this queue.
-spec publish(fun((rabbit_types:exchange()) -> ok), rabbit_types:exchange(), rabbit_amqqueue:name()) -> ok.
publish(Publish, Configured, QName) ->
    put(?SOURCE, QName),
    try Publish(own_if_present(Configured, QName)) after erase(?SOURCE) end.

%% An application may declare the exchange right after the queue, which does not notice that.
own_if_present(#exchange{name = #resource{name = ?DEAD_LETTER}} = Configured, QName) ->
    maybe
        [Q] ?= covered(QName),
        {ok, Own} ?= rabbit_exchange:lookup(rabbit_misc:r(QName, exchange, quorum_compat_maxlen:exchange(Q))),
        Own
    else
        _ -> Configured
    end;
own_if_present(Configured, _) -> Configured.

%% Takes the result of detect_cycles/3. The default exchange also routes to a queue that does not exist.
-spec targets(targets()) -> targets().
targets({_, Targets} = Detected) ->
    maybe
        #resource{} = QName ?= get(?SOURCE),
        [] ?= rabbit_db_queue:get_targets(Targets),
        [_] ?= covered(QName),
        {[], [QName#resource{name = ?DEAD_LETTER}]}
    else
        _ -> Detected
    end.

covered(QName) -> [Q || {ok, Q} <- [rabbit_amqqueue:lookup(QName)], quorum_compat_overflow:dead_letters_overflow(Q)].
