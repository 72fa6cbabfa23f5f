%% Reads and returns the messages that a quorum queue has assigned to a consumer, for safeguard_deliveries. It uses only
%% commands that every replica knows. The state is that of rabbit_fifo_client, which a process has for each queue.
-module(safeguard_checkouts).
-export([checkout/5, outlet/0, outlet/1, consumers/1, set_consumers/2, acknowledges/2, fetch/4, give_back/3, skip/3, unseen/3]).

-internals([{state, cfg}, {state, consumers}, {cfg, servers}, {consumer, key}, {consumer, last_msg_id}, {consumer, ack}]).

%% Milliseconds for which a replica may take to answer, as for RabbitMQ's own queries.
-define(TIMEOUT, 5000).

-type state() :: tuple().
-type id() :: non_neg_integer().
%% `gone` if the queue has taken any of them back. Only the leader can say so, because the local replica may be behind.
-type fetched() :: {ok, [{id(), term()}]} | gone | unavailable.

%% A consumer with automatic acknowledgments cannot time out in stock RabbitMQ, which settles its messages before it sends
%% them. Here they stay in the queue until they are sent, so that consumer gets no timeout.
-spec checkout(fun(), binary(), tuple(), map(), state()) -> tuple().
checkout(Checkout, Tag, Mode, Meta, State) ->
    Outlet = case safeguard_deliveries:is_active() of
                 true -> safeguard_outlets:find();
                 false -> none
             end,
    put(?MODULE, Outlet),

    case Meta of
        #{ack := false, timeout := _} when Outlet =/= none ->
            safeguard_deliveries:start_counting(),
            Checkout(Tag, Mode, Meta#{timeout := delayed_exchange_time:bounded(1 bsl 63)}, State);
        _ ->
            Checkout(Tag, Mode, Meta, State)
    end.

%% The other functions work only in a process that has an outlet. It has none if the guard is left out.
-spec outlet() -> safeguard_outlets:outlet() | none.
outlet() ->
    case get(?MODULE) of
        undefined -> none;
        Outlet -> Outlet
    end.

-spec outlet(pid()) -> safeguard_outlets:outlet() | none.
outlet(Pid) ->
    case process_info(Pid, {dictionary, ?MODULE}) of
        {_, Outlet} when Outlet =/= undefined -> Outlet;
        _ -> none
    end.

%% RabbitMQ only looks up tags in this map, so an entry with any other key simply ends with the state.
-spec consumers(state()) -> map().
consumers(State) -> element(position(state, consumers), State).

-spec set_consumers(map(), state()) -> state().
set_consumers(Consumers, State) -> setelement(position(state, consumers), State, Consumers).

%% False with automatic acknowledgments.
-spec acknowledges(binary(), state()) -> boolean().
acknowledges(Tag, State) -> consumer(ack, Tag, State).

%% Those that have not been delivered yet. A new leader can repeat deliveries.
-spec unseen(binary(), [id()], state()) -> [id()].
unseen(Tag, Ids, State) ->
    case consumer(last_msg_id, Tag, State) of
        undefined -> Ids;
        Last -> [Id || Id <- Ids, Id > Last]
    end.

%% Calls Done in another process, because the caller also serves publishers and other queues.
-spec fetch(binary(), [id(), ...], state(), fun((fetched()) -> ok)) -> ok.
fetch(Tag, Ids, State, Done) ->
    Request = {get_checked_out, consumer(key, Tag, State), Ids},
    Servers = element(position(cfg, servers), element(position(state, cfg), State)),
    spawn(fun() -> Done(ask_local(Servers, Request)) end),
    ok.

ask_local([{Name, _} | _] = Servers, {_, _, Ids} = Request) ->
    try ra:aux_command({Name, node()}, Request, ?TIMEOUT) of
        {ok, Messages} when length(Messages) =:= length(Ids) -> {ok, Messages};
        _ -> ask_leader(Servers, Request)
    catch exit:_ -> ask_leader(Servers, Request)
    end.

%% Any replica passes the request on. The local one has just failed, so it comes last.
ask_leader(Servers, Request) ->
    Order = lists:sort([{Node =:= node(), rand:uniform(), Server} || {_, Node} = Server <- Servers]),
    ask_in_turn([Server || {_, _, Server} <- Order], Request).

ask_in_turn([], _) ->
    unavailable;
ask_in_turn([Server | Others], {_, _, Ids} = Request) ->
    try ra:consistent_aux(Server, Request, ?TIMEOUT) of
        {ok, {ok, Messages}, _} when length(Messages) =:= length(Ids) -> {ok, Messages};
        {ok, {ok, _}, _} -> gone;
        {ok, {error, consumer_not_found}, _} -> gone;
        _ -> ask_in_turn(Others, Request)
    catch exit:_ -> ask_in_turn(Others, Request)
    end.

%% Counts no failed delivery. Unlike a plain return, it is sent at once, and so before a successor with the same tag subscribes.
-spec give_back(binary(), [id()], state()) -> state().
give_back(_, [], State) ->
    State;
give_back(Tag, Ids, State) ->
    {Next, []} = rabbit_fifo_client:modify(Tag, Ids, _Failed = false, _Undeliverable = false, #{}, State),
    Next.

%% Gives these back, with any earlier ones that never arrived, and expects the next delivery after them.
-spec skip(binary(), [id(), ...], state()) -> state().
skip(Tag, [First | _] = Ids, State) ->
    From = case consumer(last_msg_id, Tag, State) of
               undefined -> First;
               Delivered -> Delivered + 1
           end,
    Last = lists:last(Ids),

    #{Tag := Consumer} = Consumers = consumers(State),
    Moved = setelement(position(consumer, last_msg_id), Consumer, Last),
    give_back(Tag, lists:seq(From, Last), set_consumers(Consumers#{Tag := Moved}, State)).

consumer(Field, Tag, State) -> element(position(consumer, Field), map_get(Tag, consumers(State))).

position(Record, Field) -> safeguard_code:internal(rabbit_fifo_client, {Record, Field}).
