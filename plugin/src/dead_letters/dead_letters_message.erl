%% What a stored dead letter says about its origin, and the message that it was before. Compare messaging/dead_letter.py.
-module(dead_letters_message).
-include_lib("rabbit/include/mc.hrl").
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([origin/1, was_published/1, failed_in/1, had_own_ttl/1, fingerprint/1, revived/1, preview/1, preview/2]).
-export_type([fingerprint/0]).

-type fingerprint() :: <<_:128>>.

%% PAYLOAD_START, messaging/dead_letter.py
-define(PAYLOAD_START, 100).
-define(FIRST_DEATH, [<<"x-first-death-queue">>, <<"x-first-death-reason">>, <<"x-first-death-exchange">>]).
-define(LAST_DEATH, [<<"x-last-death-queue">>, <<"x-last-death-reason">>, <<"x-last-death-exchange">>]).
-define(COUNTS, [<<"x-delivery-count">>, <<"x-acquired-count">>]).
-define(IMMEDIATE_NACK, [<<"immediateNack">>, <<"xDeath">>]).

%% Both are empty for a message that was published to the dead-letter queue directly.
-spec origin(mc:state()) -> {Queue :: binary(), Reason :: binary()}.
origin(Msg) ->
    {Origin, _, _} = last_death(Msg),
    Origin.

%% Whether a client put the letter into its queue, and not this broker.
-spec was_published(mc:state()) -> boolean().
was_published(Msg) -> deaths(Msg) =:= [].

%% The queues whose consumers have failed on a published letter.
-spec failed_in(mc:state()) -> [binary()].
failed_in(Msg) ->
    [text(<<"queue">>, Death) || {<<"x-death">>, array, Deaths} <- headers(Msg), {table, Death} <- Deaths,
                                 lists:member(text(<<"reason">>, Death), [<<"rejected">>, <<"delivery_limit">>])].

%% Whether the message had a TTL of its own when it last died.
-spec had_own_ttl(mc:state()) -> boolean().
had_own_ttl(Msg) ->
    case {deaths(Msg), lists:keyfind(<<"x-death">>, 1, headers(Msg))} of
        {[{_, #death{anns = Annotations}} | _], _} -> is_map_key(ttl, Annotations);
        {[], {_, array, [{table, Death} | _]}} -> lists:keymember(<<"original-expiration">>, 1, Death);
        _ -> false
    end.

%% The same in the log and in a delivery. Letters share one only if they are equal, down to the millisecond of their death.
-spec fingerprint(mc:state()) -> fingerprint().
fingerprint(Msg) ->
    {mc, _, Data, Annotations} = mc:prepare(store, Msg),
    Lasting = maps:with([deaths, ?ANN_RECEIVED_AT_TIMESTAMP, ?ANN_EXCHANGE, ?ANN_ROUTING_KEYS, ?ANN_PRIORITY], Annotations),
    binary_part(crypto:hash(sha256, term_to_iovec({Data, Lasting}, [deterministic])), 0, 16).

%% Without `ttl`, the message cannot expire by itself, while AMQP 0-9-1 and STOMP still deliver its `expiration`.
-spec revived(mc:state()) -> mc:state().
revived(Msg) ->
    {{Queue, _} = Origin, Exchange, Recorded} = last_death(Msg),
    %% A delayed message has yet to be routed, also by the keys of its `BCC` header, which a death does not record.
    Keys = case delayed_exchange_unroutable:is_origin(Origin) andalso not was_published(Msg) of
               true -> mc:routing_keys(Msg);
               false -> Recorded
           end,

    {mc, Protocol, Data, Annotations} = case deaths(Msg) of
                                            [] -> without_death_headers(Msg);
                                            Deaths -> with_deaths(before(Queue, Deaths), Msg)
                                        end,

    Fresh = maps:without([ttl, delivery_count, acquired_count, <<"x-opt-delivery-time">> | ?COUNTS], Annotations),
    Routed = Fresh#{?ANN_EXCHANGE => Exchange, ?ANN_ROUTING_KEYS => message_backup_terms:routing_keys(Keys)},
    without_immediate_nack(lists:foldl(fun without_count/2, {mc, Protocol, Data, Routed}, ?COUNTS)).

%% Rascal rejects a message with this mark unhandled. It removes the mark itself only if `x-death` shows that rejection.
without_immediate_nack(Msg) ->
    Headers = headers(Msg),
    maybe
        {_, table, Rascal} ?= lists:keyfind(<<"rascal">>, 1, Headers),
        {_, table, ByQueue} ?= lists:keyfind(<<"recovery">>, 1, Rascal),
        Unmarked = with_table(<<"recovery">>, lists:map(fun unmarked/1, ByQueue), Rascal),
        with_headers(with_table(<<"rascal">>, Unmarked, Headers), Msg)
    else
        _ -> Msg
    end.

unmarked({Queue, table, Recovery}) ->
    {Queue, table, [Field || {Name, _, _} = Field <- Recovery, not lists:member(Name, ?IMMEDIATE_NACK)]};
unmarked(Other) -> Other.

with_table(Name, Table, Fields) -> lists:keyreplace(Name, 1, Fields, {Name, table, Table}).

%% A publisher or a shovel can have put a count into the message itself. AMQP 1.0 is stored encoded, so it is overridden.
without_count(Name, {mc, Protocol, _, _} = Msg) ->
    case mc:x_header(Name, Msg) of
        undefined -> Msg;
        _ when Protocol =:= mc_amqpl -> without_headers(fun(Header) -> Header =:= Name end, Msg);
        _ -> mc:set_annotation(Name, 0, Msg)
    end.

%% The AMQP 0-9-1 properties and the first bytes, in Base64.
-spec preview(mc:state()) -> #{properties := binary(), payload := binary()}.
preview(Msg) -> preview(Msg, ?PAYLOAD_START).

-spec preview(mc:state(), Bytes :: non_neg_integer()) -> #{properties := binary(), payload := binary()}.
preview(Msg, Bytes) ->
    Content = mc:protocol_state(mc:convert(mc_amqpl, Msg)),
    #content{properties_bin = Properties, payload_fragments_rev = Parts} = rabbit_binary_generator:ensure_content_encoded(Content),
    Payload = iolist_to_binary(lists:reverse(Parts)),
    #{properties => base64:encode(Properties),
      payload => base64:encode(binary_part(Payload, 0, min(Bytes, byte_size(Payload))))}.

last_death(Msg) ->
    case deaths(Msg) of
        [{{Queue, Reason}, #death{exchange = Exchange, routing_keys = Keys}} | _] -> {{Queue, atom_to_binary(Reason)}, Exchange, Keys};
        [] -> death_in(headers(Msg))
    end.

%% ---- Deaths that this broker recorded, latest first ----

deaths(Msg) ->
    case mc:get_annotation(deaths, Msg) of
        undefined -> [];
        #deaths{last = Last, records = Records} -> [{Last, map_get(Last, Records)} | maps:to_list(maps:remove(Last, Records))];
        Deaths -> Deaths
    end.

%% Those that the queue's consumer saw at its first delivery, such as the expiry in a wait queue.
before(Queue, Deaths) ->
    First = lists:min([Time || {{Name, _}, #death{anns = #{first_time := Time}}} <- Deaths, Name =:= Queue]),
    [Death || {{Name, _}, #death{anns = #{last_time := Time}}} = Death <- Deaths, Name =/= Queue, Time =< First].

with_deaths([], {mc, Protocol, Data, Annotations}) ->
    {mc, Protocol, Data, maps:without([deaths | ?FIRST_DEATH ++ ?LAST_DEATH], Annotations)};
with_deaths([{{Queue, Reason}, #death{exchange = Exchange}} | _] = Deaths, {mc, Protocol, Data, Annotations}) ->
    Last = maps:from_list(lists:zip(?LAST_DEATH, [Queue, atom_to_binary(Reason), Exchange])),
    {mc, Protocol, Data, maps:merge(Annotations, Last#{deaths => Deaths})}.

%% ---- Deaths in headers: of a letter that a shovel has moved, or that the messaging library has published ----

headers({mc, mc_amqpl, Content, _}) ->
    case rabbit_binary_parser:ensure_content_decoded(Content) of
        #content{properties = #'P_basic'{headers = [_ | _] = Headers}} -> Headers;
        _ -> []
    end;
headers(_) -> [].

death_in(Headers) ->
    case lists:keyfind(<<"x-death">>, 1, Headers) of
        {_, array, [{table, Death} | _]} ->
            {{text(<<"queue">>, Death), text(<<"reason">>, Death)}, text(<<"exchange">>, Death),
             [Key || {<<"routing-keys">>, array, Keys} <- Death, {longstr, Key} <- Keys]};
        _ ->
            {{text(<<"x-failed-queue">>, Headers), text(<<"x-failed-reason">>, Headers)}, text(<<"x-failed-exchange">>, Headers),
             [text(<<"x-failed-routing-key">>, Headers)]}
    end.

text(Name, Table) ->
    case lists:keyfind(Name, 1, Table) of
        {_, longstr, Text} -> binary:copy(Text); % or it would keep a whole batch in memory
        _ -> <<>>
    end.

without_death_headers(Msg) ->
    IsOfLibrary = not lists:keymember(<<"x-death">>, 1, headers(Msg)),
    IsMark = fun(<<"x-failed-", _/binary>>) -> IsOfLibrary;
                (Name) -> lists:member(Name, [<<"x-death">> | ?FIRST_DEATH ++ ?LAST_DEATH])
             end,
    without_headers(IsMark, Msg).

without_headers(IsMark, Msg) -> with_headers([Header || {Name, _, _} = Header <- headers(Msg), not IsMark(Name)], Msg).

with_headers(Headers, {mc, mc_amqpl, Stored, Annotations}) ->
    #content{properties = Properties} = Content = rabbit_binary_parser:ensure_content_decoded(Stored),
    Own = Properties#'P_basic'{headers = Headers},
    {mc, mc_amqpl, rabbit_binary_generator:ensure_content_encoded(Content#content{properties = Own, properties_bin = none}), Annotations};
with_headers(_, Msg) -> Msg.
