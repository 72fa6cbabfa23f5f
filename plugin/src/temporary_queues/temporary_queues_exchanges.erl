%% Holds the auto-delete exchanges of an absent node's removed queues, until their subscribers have bound again.
%%
%% A subscriber that moves declares its exchange, then its queue, then the binding. The queue's declaration waits for the
%% removal, so the exchange would be deleted with its last binding just before the client binds to it.
%%
%% A hold is an empty set of bindings from the exchange to itself. The metadata store counts it as a binding, and listings
%% and exports do not. It lasts only as long as its deadline is stored, so none can be forgotten, and any node can end it.
-module(temporary_queues_exchanges).
-include_lib("khepri/include/khepri.hrl").
-include_lib("rabbit_common/include/rabbit.hrl").
-export([of_queues/1, hold/1, due/0, release/1]).

%% Seconds. A client waits up to 25 s for a queue (temporary_queues_names), and may declare many more before it binds any.
-define(HOLD, 60).
-define(KEY, <<"held for the subscribers of an absent node">>).
%% Milliseconds. Reads are local, and a write fails on a node without a majority.
-define(OPTIONS, #{timeout => 2000}).

%% The auto-delete exchanges to which these queues are bound. Exchanges that are bound to those stay with them.
-spec of_queues([amqqueue:amqqueue()]) -> [rabbit_exchange:name()].
of_queues(Queues) ->
    Names = sets:from_list([amqqueue:get_name(Q) || Q <- Queues]),
    Sources = [Source || #binding{source = Source, destination = To} <- rabbit_db_binding:get_all(), sets:is_element(To, Names)],
    [Source || Source <- lists:usort(Sources), {ok, #exchange{auto_delete = true}} <- [rabbit_db_exchange:get(Source)]].

%% The condition keeps the store from creating the path of an exchange that has just been deleted.
-spec hold(rabbit_exchange:name()) -> ok | {error, term()}.
hold(#resource{virtual_host = VHost, name = Name} = XName) ->
    Existing = #if_all{conditions = [Name, #if_has_data{}]},
    Hold = rabbit_db_binding:khepri_route_path(VHost, Existing, exchange, Name, ?KEY),
    KeepWhile = #{deadline_path(XName) => #if_node_exists{}},

    _ = rabbit_khepri:put(deadline_path(XName), {XName, os:system_time(second) + ?HOLD}, ?OPTIONS),
    rabbit_khepri:put(Hold, sets:new([{version, 2}]), ?OPTIONS#{keep_while => KeepWhile}).

%% The held exchanges whose time is up, and those with a binding that stays, which must be deleted with that one.
-spec due() -> [rabbit_exchange:name()].
due() ->
    case rabbit_khepri:get_many(deadline_path(?KHEPRI_WILDCARD_STAR, ?KHEPRI_WILDCARD_STAR), ?OPTIONS) of
        {ok, Found} when map_size(Found) > 0 -> due(maps:from_list(maps:values(Found)));
        _ -> []
    end.

due(Deadlines) ->
    Now = os:system_time(second),
    Expired = [XName || XName := Deadline <- Deadlines, Deadline =< Now],
    Bound = [Source || #binding{source = Source, destination = To} <- rabbit_db_binding:get_all(),
                       is_map_key(Source, Deadlines), stays(To)],
    lists:usort(Expired ++ Bound).

stays(#resource{kind = exchange}) ->
    true;
stays(QName) ->
    case rabbit_amqqueue:lookup(QName) of
        {ok, Q} -> not temporary_queues_store:is_temporary(Q) orelse lists:member(amqqueue:qnode(Q), [node() | nodes()]);
        _ -> false
    end.

%% Ends the hold, and deletes the exchange unless it has a binding.
-spec release(rabbit_exchange:name()) -> ok | {error, term()}.
release(XName) ->
    Exchange = rabbit_db_exchange:khepri_exchange_path(XName),
    Hold = rabbit_db_binding:khepri_route_path(#binding{source = XName, destination = XName, key = ?KEY}),

    case rabbit_khepri:adv_delete(deadline_path(XName), ?OPTIONS) of
        {ok, #{Exchange := _} = Deleted} ->
            Deletions = deletions([Data || _ := #{data := Data} <- Deleted]),
            ok = rabbit_binding:process_deletions(Deletions),
            rabbit_binding:notify_deletions(Deletions, ?INTERNAL_USER);
        {ok, #{Hold := _}} -> % the store deletes no exchange without the feature flag tie_binding_to_dest_with_keep_while_cond
            rabbit_exchange:delete(XName, _IfUnused = true, ?INTERNAL_USER);
        {ok, _} ->
            ok;
        {error, _} = Error ->
            Error
    end.

%% The store has also deleted the bindings to the exchange, and the auto-delete exchanges that had no other. RabbitMQ's
%% function for this overlooks an exchange that has lost no binding, and its name differs between patch releases.
deletions(Records) ->
    Bindings = [Binding || Set <- Records, sets:is_set(Set), Binding <- sets:to_list(Set)],
    BySource = maps:groups_from_list(fun(#binding{source = Source}) -> Source end, Bindings),
    Deleted = [{X, deleted} || #exchange{} = X <- Records],
    Kept = [{X, not_deleted} || Source := _ <- BySource, {ok, X} <- [rabbit_db_exchange:get(Source)]],

    Add = fun({#exchange{name = Name} = X, Fate}, Deletions) ->
                  rabbit_binding:add_deletion(Name, X, Fate, maps:get(Name, BySource, []), Deletions)
          end,
    lists:foldl(Add, rabbit_binding:new_deletions(), Deleted ++ Kept).

deadline_path(#resource{virtual_host = VHost, name = Name}) -> deadline_path(VHost, Name).

deadline_path(VHost, Name) -> [temporary_queues, held_exchanges, VHost, Name].
