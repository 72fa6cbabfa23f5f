%% Sends the acknowledgments and rejections that a closing channel or AMQP 1.0 session still has for a quorum queue.
%% RabbitMQ holds them back while more than 32 commands are unanswered, and forgets them at the close.
%%
%% They reach the leader before the channel's end does, because Erlang keeps one sender's signals in order. So nothing
%% waits for an answer, and a queue without a leader cannot delay the close.
-module(safeguard_settlements).
-export([close/2]).

-internals([send_pending/2, {state, unsent_commands}]).

-spec close(fun(), tuple()) -> ok.
close(Close, State) ->
    Send = safeguard_code:internal(rabbit_fifo_client, {send_pending, 2}),

    case element(safeguard_code:internal(rabbit_fifo_client, {state, unsent_commands}), State) of
        #{} = ByConsumer -> Close(lists:foldl(Send, State, maps:keys(ByConsumer)));
        _ -> Close(State)
    end.
