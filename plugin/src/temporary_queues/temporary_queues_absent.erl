%% Removes the temporary queues of a node to which a majority has no connection.
%%
%% RabbitMQ keeps their records until that node boots. Meanwhile every publish that is routed to one is nacked, and its
%% name stays taken. Each surviving node does this by itself, and a second removal of a queue has no effect.
-module(temporary_queues_absent).
-behaviour(gen_server).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([start_link/0, init/1, handle_call/3, handle_cast/2, handle_info/2]).

%% Milliseconds between checks, and the consecutive checks that must find a node gone. Erlang replaces a connection that
%% was merely reset sooner than that.
-define(EVERY, 500).
-define(CHECKS, 6).
%% The checks to wait after one that found nothing to remove, because each reads all queue records.
-define(SKIPS, 20).
%% Milliseconds for a peer's answer.
-define(TIMEOUT, 1000).
%% Records that are changed at the same time, so that they share the metadata store's fsyncs.
-define(BATCH, 250).

%% The checks that each absent node has yet to fail.
-type state() :: #{node() => pos_integer()}.

-spec start_link() -> gen_server:start_ret().
start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).

-spec init([]) -> {ok, state(), timeout()}.
init([]) -> {ok, #{}, ?EVERY}.

-spec handle_call(term(), gen_server:from(), state()) -> {reply, ok, state(), timeout()}.
handle_call(_, _, Remaining) -> {reply, ok, Remaining, ?EVERY}.

-spec handle_cast(term(), state()) -> {noreply, state(), timeout()}.
handle_cast(_, Remaining) -> {noreply, Remaining, ?EVERY}.

-spec handle_info(term(), state()) -> {noreply, state(), timeout()}.
handle_info(timeout, Remaining) ->
    release_exchanges(),
    {noreply, check_all(Remaining), ?EVERY};
handle_info(_, Remaining) ->
    {noreply, Remaining, ?EVERY}.

release_exchanges() ->
    try
        Due = lists:sublist(temporary_queues_exchanges:due(), ?BATCH),
        concurrently(fun temporary_queues_exchanges:release/1, Due)
    catch Class:Reason ->
        logger:warning("Could not release an absent node's auto-delete exchanges: ~0P", [{Class, Reason}, 10])
    end.

check_all(Remaining) ->
    try
        Members = rabbit_nodes:list_members(),
        Gone = [Node || Node <- Members -- [node() | nodes()], is_gone(Node, Members)],
        #{Node => check(Node, maps:get(Node, Remaining, ?CHECKS)) || Node <- Gone}
    catch Class:Reason -> % the metadata store's tables are gone while it restarts
        logger:warning("Could not remove an absent node's temporary queues: ~0P", [{Class, Reason}, 10]),
        #{}
    end.

check(_, Remaining) when Remaining > 1 ->
    Remaining - 1;
check(Node, 1) ->
    case removable(Node) of
        [] ->
            ?SKIPS;
        Queues ->
            logger:notice("Node ~ts is gone: removing its ~b temporary queues", [Node, length(Queues)]),
            remove(Node, Queues),
            1
    end.

%% Asks only for Erlang's own view, so a peer of any release can answer, and a node that is merely slow counts as present.
is_gone(Node, Members) ->
    Peers = [Peer || Peer <- nodes(), lists:member(Peer, Members)],
    Agreeing = [Seen || {ok, Seen} <- erpc:multicall(Peers, erlang, nodes, [], ?TIMEOUT), not lists:member(Node, Seen)],
    2 * (1 + length(Agreeing)) > length(Members).

removable(Node) ->
    Announcement = temporary_queues_store:announcement(Node),
    [Q || Q <- rabbit_db_queue:get_all(), amqqueue:qnode(Q) =:= Node, temporary_queues_store:is_removable(Q, Announcement)].

%% Stops if the node returns. The next check repeats whatever has failed.
remove(_, []) ->
    ok;
remove(Node, Queues) ->
    {Batch, Rest} = lists:split(min(?BATCH, length(Queues)), Queues),
    maybe
        false ?= lists:member(Node, nodes()),
        ok ?= temporary_queues_store:record_removal(Node, Batch),
        concurrently(fun temporary_queues_exchanges:hold/1, temporary_queues_exchanges:of_queues(Batch)),
        concurrently(fun(Q) -> temporary_queues_store:delete(Q, ?INTERNAL_USER) end, Batch),
        remove(Node, Rest)
    end.

concurrently(Change, Items) ->
    Requests = [erpc:send_request(node(), fun() -> Change(Item) end) || Item <- Items],
    lists:foreach(fun erpc:receive_response/1, Requests).
