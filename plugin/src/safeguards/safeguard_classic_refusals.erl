%% Reports a full classic queue's refusal to a publisher that awaits no confirm (safeguard_refusals).
-module(safeguard_classic_refusals).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([send_reject_publish/3]).

-internals([{i, 2}, {q, overflow}]).

%% Under `reject-publish-dlx`, RabbitMQ has dead-lettered the message already.
-spec send_reject_publish(fun(), #delivery{}, tuple()) -> tuple().
send_reject_publish(Reject, Delivery, State) ->
    case element(internal({q, overflow}), State) of
        'reject-publish' -> report(Delivery, State);
        _ -> ok
    end,
    Reject(Delivery, State).

report(#delivery{confirm = true, mandatory = false}, _) ->
    ok;
report(#delivery{sender = Sender, mandatory = Ticket, message = Msg}, State) ->
    Info = internal({i, 2}),
    QName = Info(name, State),
    Sizes = #{<<"max-length">> => Info(messages_ready, State), <<"max-length-bytes">> => Info(message_bytes_ready, State)},

    %% The report is an event that only the guard of that module understands.
    case plugin_parts:runs(safeguard_redeliveries) andalso safeguard_refusals:report(Sender, Ticket, QName, Msg, Sizes) of
        true -> ok;
        false -> safeguard_dropped:count(QName)
    end.

internal(Name) -> safeguard_code:internal(rabbit_amqqueue_process, Name).
