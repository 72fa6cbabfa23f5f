%% What a lower limit could delete, for monitoring users. RabbitMQ reports no size of a stream. It only reads.
%%
%% GET /api/dropping-queues/VHOST lists the streams, and the queues that the plugin lets drop their oldest messages.
%% `messages` and `message_bytes` are null for one that does not answer, and left out for a classic queue.
%% `dead_letters_overflow` says that the queue's overflow is not the one that the management API shows.
-module(quorum_compat_sizes_api).
-behaviour(rabbit_mgmt_extension).
-include_lib("rabbit_common/include/resource.hrl").
-include_lib("rabbitmq_management_agent/include/rabbit_mgmt_records.hrl").
-export([dispatcher/0, web_ui/0, init/2, is_authorized/2, content_types_provided/2, read/2]).

-spec dispatcher() -> [{string(), module(), list()}].
dispatcher() -> [{"/dropping-queues/:vhost", ?MODULE, []}].

-spec web_ui() -> [{javascript, list()}].
web_ui() -> [{javascript, []}].

-spec init(map(), term()) -> {cowboy_rest, map(), #context{}}.
init(Req, _) -> {cowboy_rest, Req, #context{}}.

-spec is_authorized(map(), #context{}) -> {term(), map(), #context{}}.
is_authorized(Req, Context) -> rabbit_mgmt_util:is_authorized_monitor(Req, Context).

-spec content_types_provided(map(), #context{}) -> {[{binary(), read}], map(), #context{}}.
content_types_provided(Req, Context) -> {[{<<"application/json">>, read}], Req, Context}.

-spec read(map(), #context{}) -> {iodata(), map(), #context{}}.
read(#{bindings := #{vhost := VHost}} = Req, Context) ->
    Requests = [erpc:send_request(node(), fun() -> item(Q) end) || Q <- rabbit_amqqueue:list(VHost), drops(Q)],
    {rabbit_json:encode([erpc:receive_response(Request) || Request <- Requests]), Req, Context}.

drops(Q) ->
    case amqqueue:get_type(Q) of
        rabbit_stream_queue -> true;
        rabbit_quorum_queue -> quorum_compat_overflow:asks_for_drop_head(Q);
        _ -> quorum_compat_overflow:has_own_overflow(Q)
    end.

item(Q) ->
    Held = try held(amqqueue:get_type(Q), Q) catch _:_ -> #{messages => null, message_bytes => null} end,
    #resource{name = Name} = amqqueue:get_name(Q),
    message_backup_text:escape(Held#{name => Name, dead_letters_overflow => quorum_compat_overflow:has_own_overflow(Q),
                                     operator_policy => case rabbit_policy:name_op(Q) of <<Policy/binary>> -> Policy; _ -> null end,
                                     effective_policy_definition => limits(Q)}).

%% RabbitMQ's statistics show a changed policy only after some seconds.
limits(Q) ->
    PolicyWins = fun(Policy, _Argument) -> Policy end,
    #{Key => Limit || Key <- [<<"max-length">>, <<"max-length-bytes">>],
                      Limit <- [rabbit_queue_type_util:args_policy_lookup(Key, PolicyWins, Q)], is_integer(Limit)}.

%% No limit counts a stream's messages. A queue's unacknowledged ones count, because they can return.
held(rabbit_stream_queue, Q) -> #{messages => 0, message_bytes => quorum_compat_stream:bytes(Q)};
held(rabbit_quorum_queue, Q) ->
    {ok, #{num_messages := Messages, enqueue_message_bytes := Ready, checkout_message_bytes := Unacknowledged}} =
        quorum_compat_queue:query(Q, overview),
    #{messages => Messages, message_bytes => Ready + Unacknowledged};
held(_, _) -> #{}.
