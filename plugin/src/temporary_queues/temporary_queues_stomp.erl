%% Gives a plain STOMP subscription to /topic/ or /exchange/ the exclusive queue that it has on stock RabbitMQ.
%%
%% Where quorum is the default type, RabbitMQ 4.3 makes that queue durable and shared, although it stays a classic queue.
%% It then nacks while its node is away, and returns with that node under a name that no client knows.
-module(temporary_queues_stomp).
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([queue_declare_method/4]).

%% Only a random name differs between two calls. A queue that the client named may exist already, or be shared.
-spec queue_declare_method(fun(), tuple(), atom(), list()) -> tuple().
queue_declare_method(Build, Method, Destination, Params) ->
    #'queue.declare'{queue = Name} = Unchanged = Build(Method, Destination, Params),

    case Build(Method, Destination, [{default_queue_type, <<"classic">>} | Params]) of
        #'queue.declare'{queue = Other, auto_delete = true} = Stock when Other =/= Name -> Stock;
        _ -> Unchanged
    end.
