%% Lets a client that names no queue type declare an existing classic queue, such as an imported one. RabbitMQ fills in
%% the default type first, and then refuses the difference.
-module(quorum_compat_types).
-export([augment_declare_args/6, assert_equivalence/6]).

-define(TYPE, <<"x-queue-type">>).

%% The comparison follows in the same process.
-spec augment_declare_args(fun(), binary(), boolean(), term(), boolean(), list()) -> list().
augment_declare_args(Augment, VHost, Durable, Exclusive, AutoDelete, Args) ->
    put(?MODULE, rabbit_misc:table_lookup(Args, ?TYPE) =:= undefined),
    Augment(VHost, Durable, Exclusive, AutoDelete, Args).

-spec assert_equivalence(fun(), amqqueue:amqqueue(), boolean(), boolean(), list(), term()) -> ok.
assert_equivalence(Assert, Q, Durable, AutoDelete, Args, Owner) ->
    case {get(?MODULE), amqqueue:get_type(Q)} of
        {true, rabbit_classic_queue} ->
            Assert(Q, Durable, AutoDelete, rabbit_misc:set_table_value(Args, ?TYPE, longstr, <<"classic">>), Owner);
        _ ->
            Assert(Q, Durable, AutoDelete, Args, Owner)
    end.
