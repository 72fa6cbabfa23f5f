%% Keeps RabbitMQ from deleting a new queue in place of an earlier temporary queue of the same name.
%%
%% A shared queue that ends deletes its record by name, and on a cut-off node retries that until the node is back.
%% At shutdown it marks the record as stopped, also by name, and publishes are nacked.
%% A node that returns deletes the queues that its outdated copy of the metadata shows as dead.
-module(temporary_queues_guard).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([delete_queue_record/4, update_state/3, bq_init/4, on_node_up/2]).

%% Milliseconds for a peer's answer.
-define(TIMEOUT, 5000).

%% For an exclusive queue, RabbitMQ compares the owner.
-spec delete_queue_record(fun(), amqqueue:amqqueue(), binary(), term()) -> ok | {error, term()}.
delete_queue_record(Delete, Q, User, Reason) ->
    case temporary_queues_store:is_temporary(Q) andalso not amqqueue:is_exclusive(Q) of
        true -> temporary_queues_store:delete(Q, User);
        false -> Delete(Q, User, Reason)
    end.

%% Nothing starts a stopped queue again that is not durable. An exclusive one has ended with its connection by now.
-spec update_state(fun(), term(), amqqueue:amqqueue()) -> term().
update_state(Update, State, Q) ->
    case State =:= stopped andalso not amqqueue:is_durable(Q) of
        true -> temporary_queues_store:delete(Q, ?INTERNAL_USER);
        false -> Update(State, Q)
    end.

-spec bq_init(fun(), module(), amqqueue:amqqueue(), term()) -> term().
bq_init(Init, Module, Q, new) ->
    temporary_queues_returned:end_predecessor(amqqueue:get_name(Q)),
    Init(Module, Q, new);
bq_init(Init, Module, Q, Recovered) ->
    Init(Module, Q, Recovered).

%% Replaces RabbitMQ's function, which deletes the same queues, and also those whose node does not answer.
-spec on_node_up(fun(), node()) -> ok.
on_node_up(_, Node) ->
    _ = spawn(fun() -> delete_dead_queues(Node) end),
    ok.

delete_dead_queues(Node) ->
    Queues = [Q || Q <- rabbit_db_queue:get_all(), amqqueue:qnode(Q) =:= Node, not amqqueue:is_durable(Q)],
    [temporary_queues_store:delete(Q, ?INTERNAL_USER) || Q <- Queues, temporary_queues_store:is_temporary(Q), is_dead(Q)].

is_dead(Q) -> erpc:multicall([amqqueue:qnode(Q)], erlang, is_process_alive, [amqqueue:get_pid(Q)], ?TIMEOUT) =:= [{ok, false}].
