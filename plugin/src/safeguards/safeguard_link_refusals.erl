%% Detaches an AMQP 1.0 link if no queue has taken a message that it sent settled (safeguard_refusals).
-module(safeguard_link_refusals).
-include_lib("amqp10_common/include/amqp10_framing.hrl").
-export([incoming_link_transfer/5, messages_received/2, incoming_mgmt_link_transfer/4]).

%% A classic queue's refusal arrives between two transfers, and ends its link at the next one.
-spec incoming_link_transfer(fun(), #'v1_0.transfer'{}, term(), tuple(), tuple()) -> term().
incoming_link_transfer(Transfer, #'v1_0.transfer'{handle = {uint, Handle}} = Frame, Payload, Link, Session) ->
    detach_if_refused(Handle),
    put(?MODULE, Handle),
    Result = Transfer(Frame, Payload, Link, Session),

    %% This drops the session's new state, which is safe because no queue has the message.
    detach_if_refused(Handle),
    Result.

%% RabbitMQ counts a message just before it delivers it. Only the first of its frames says whether it is settled.
-spec messages_received(fun(), boolean()) -> term().
messages_received(Count, IsSettled) ->
    safeguard_refusals:tell_by(case IsSettled of true -> {link, get(?MODULE)}; false -> close end),
    Count(IsSettled).

%% RabbitMQ takes a transfer for a link that it has detached for one of a management link, and then ends the session.
%% The client may have sent it before it learned of the detach.
-spec incoming_mgmt_link_transfer(fun(), #'v1_0.transfer'{}, term(), tuple()) -> {list(), tuple()}.
incoming_mgmt_link_transfer(Transfer, #'v1_0.transfer'{handle = Handle} = Frame, Payload, Session) ->
    WasRefused = get({?MODULE, detached, Handle}) =:= true,
    try
        Transfer(Frame, Payload, Session)
    catch exit:#'v1_0.error'{condition = ?V_1_0_SESSION_ERROR_UNATTACHED_HANDLE} when WasRefused ->
        {[], Session}
    end.

detach_if_refused(Handle) ->
    case safeguard_refusals:take_verdict() of
        {{link, Refused}, Reason} -> put({?MODULE, Refused}, Reason);
        _ -> ok
    end,

    case erase({?MODULE, Handle}) of
        undefined ->
            ok;
        Text ->
            put({?MODULE, detached, {uint, Handle}}, true),
            throw({link_error, #'v1_0.error'{condition = ?V_1_0_AMQP_ERROR_RESOURCE_LIMIT_EXCEEDED, description = {utf8, Text}}})
    end.
