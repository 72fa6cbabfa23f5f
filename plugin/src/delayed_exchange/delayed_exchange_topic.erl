%% Routes as an exchange of the type `topic` does: `*` stands for one word, `#` for any number. RabbitMQ's own index holds
%% only exchanges of that type.
-module(delayed_exchange_topic).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([route/2, keep_index/0]).

-define(TABLE, rabbit_khepri_route_by_source).
%% Bindings that are scanned without an index.
-define(FEW, 50).
%% Milliseconds for the metadata store to answer.
-define(TIMEOUT, 100).

route(XName, RoutingKeys) ->
    Keys = [words(Key) || Key <- RoutingKeys],
    [Destination || {Pattern, Destination} <- candidates(XName, Keys), matches_any(Pattern, Keys)].

%% Makes the calling process keep an index of large exchanges. Channels do not, because each would hold a copy.
keep_index() -> put(?MODULE, #{}).

candidates(XName, Keys) ->
    case get(?MODULE) of
        undefined -> bindings(XName);
        #{XName := {Version, _, Index}} = Indexes ->
            case version() of Version -> lookup(Keys, Index); _ -> renew(XName, Indexes) end;
        Indexes ->
            case bindings(XName) of Few when length(Few) =< ?FEW -> Few; _ -> renew(XName, Indexes) end
    end.

%% A row of another shape raises, so nothing is dropped.
bindings(XName) ->
    [{Row#route_by_source.key, Row#route_by_source.destination} || Row <- ets:lookup(?TABLE, XName)].

%% Changes with any metadata, on whichever node that was changed, and when the store restarts.
version() -> {ets:whereis(?TABLE), maps:get(last_applied, ra:key_metrics(store()), make_ref())}.

store() -> {rabbit_khepri:get_store_id(), node()}.

%% The store counts a change before it updates the table. Once it has answered, the table has all that were counted.
renew(XName, Indexes) ->
    Version = version(),
    IsComplete = answers(erlang:monotonic_time(second)),
    Bindings = bindings(XName),
    IsComplete andalso
        put(?MODULE, Indexes#{XName => {Version, Bindings,
                                        case Indexes of #{XName := {_, Bindings, Same}} -> Same; _ -> index(Bindings) end}}),
    Bindings.

%% Asks at most once a second, so that a busy store or constant changes cost little more than a scan.
answers(Second) ->
    put({?MODULE, asked}, Second) =/= Second andalso
        try ra:ping(store(), ?TIMEOUT) of {pong, _} -> true; _ -> false catch exit:_ -> false end.

%% Lists each binding under the rarest word that a routing key needs to match it, or under `any`.
index(Bindings) ->
    Needed = [{[Word || Word <- words(Pattern), Word =/= <<"*">>, Word =/= <<"#">>], Binding}
              || {Pattern, _} = Binding <- Bindings],
    Counts = lists:foldl(fun(Word, Found) -> Found#{Word => maps:get(Word, Found, 0) + 1} end, #{},
                         [Word || {Words, _} <- Needed, Word <- Words]),
    maps:groups_from_list(fun({[], _}) -> any;
                             ({Words, _}) -> element(2, lists:min([{maps:get(Word, Counts), Word} || Word <- Words]))
                          end, fun({_, Binding}) -> Binding end, Needed).

lookup(Keys, Index) -> [Binding || Word <- lists:usort([any | lists:append(Keys)]), Binding <- maps:get(Word, Index, [])].

words(<<>>) -> [];
words(Key) -> binary:split(Key, <<".">>, [global]).

matches_any(Pattern, Keys) ->
    Words = words(Pattern),
    lists:any(fun(Key) -> matches(Words, Key) end, Keys).

matches(Pattern, Key) -> matches(Pattern, Key, none).

%% After a mismatch, only the latest `#` takes one more word. Trying the earlier ones too takes exponential time.
matches([], [], _) -> true;
matches([<<"#">> | Pattern], Key, _) -> matches(Pattern, Key, {Pattern, Key});
matches([Word | Pattern], [Next | Key], Latest) when Word =:= Next; Word =:= <<"*">> -> matches(Pattern, Key, Latest);
matches(_, _, {Pattern, [_ | Key]}) -> matches(Pattern, Key, {Pattern, Key});
matches(_, _, _) -> false.
