%% Lets a request wait while its queue is a temporary one on a node that a majority does not reach.
%%
%% A client can reconnect before a majority has found its old node gone, and many exit on RESOURCE_LOCKED.
%% For a shared queue RabbitMQ would wait too, but a frozen node's late answer then crashes the channel.
-module(temporary_queues_names).
-export([with/4]).

%% Milliseconds. A frozen node's queues are removed after at most 23 s (net_ticktime in userdata/rabbitmq/advanced.config).
-define(LIMIT, 25000).
-define(PAUSE, 100).

%% Every protocol's declaration looks its queue up here. The wait ends when the queue is removed, or no removal can come.
-spec with(fun(), term(), fun(), fun()) -> term().
with(With, Name, Found, Missing) ->
    wait(Name, erlang:monotonic_time(millisecond)),
    With(Name, Found, Missing).

wait(Name, Began) ->
    case timeout(Began) > 0 andalso awaits_removal(Name, Began) of
        true -> timer:sleep(?PAUSE), wait(Name, Began);
        false -> ok
    end.

%% MQTT replaces the queue of a QoS 0 session without asking its node.
awaits_removal(Name, Began) ->
    maybe
        {ok, Q} ?= rabbit_amqqueue:lookup(Name),
        true ?= amqqueue:is_classic(Q) andalso temporary_queues_store:is_temporary(Q),
        Node = amqqueue:qnode(Q),
        false ?= Node =:= node() orelse answers(Node, Began),
        true ?= temporary_queues_store:is_removable(Q, temporary_queues_store:announcement(Node)),
        is_silent_to_majority(Node, Began)
    else
        _ -> false
    end.

%% The call ends when the node's connection does. A multicall raises nothing, and leaves no late answer in the mailbox.
answers(Node, Began) ->
    lists:member(Node, nodes()) andalso erpc:multicall([Node], erlang, node, [], timeout(Began)) =:= [{ok, Node}].

is_silent_to_majority(Node, Began) ->
    Members = rabbit_nodes:list_members(),
    Peers = [Peer || Peer <- nodes() -- [Node], lists:member(Peer, Members)],
    Agreeing = [Peer || Peer <- Peers, not answers_peer(Node, Peer, Began)],
    2 * (1 + length(Agreeing)) > length(Members).

%% A connection proves nothing, because a peer keeps that to a frozen node for seconds longer than this node may. Without
%% one, the call would try to connect. It uses only Erlang's own functions, so a peer of any release can answer.
answers_peer(Node, Peer, Began) ->
    maybe
        [{ok, Connected}] ?= erpc:multicall([Peer], erlang, nodes, [], timeout(Began)),
        true ?= lists:member(Node, Connected),
        erpc:multicall([Peer], erpc, call, [Node, erlang, node, []], timeout(Began)) =:= [{ok, Node}]
    else
        _ -> false
    end.

%% Short at first, so that a silent link does not delay the question to the peers. It grows, so that a slow node is heard.
timeout(Began) ->
    Waited = erlang:monotonic_time(millisecond) - Began,
    max(0, min(?PAUSE + Waited, ?LIMIT - Waited)).
