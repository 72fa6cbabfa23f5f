%% Lets tx.commit succeed only if every queue took its messages, and acknowledge nothing otherwise.
%%
%% RabbitMQ forgets a quorum queue's refusal before it answers (rabbitmq-server #8966), and sends the acknowledgments
%% before any queue has confirmed. So its commit runs twice here: for the publishes, and then for the acknowledgments,
%% which wait in the channel's process dictionary.
-module(safeguard_transactions).
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([handle_method/4, complete_tx/2, deferred/0]).

-internals([{ch, tx}, {ch, rejected}]).

-type channel() :: tuple().

-spec handle_method(fun(), tuple(), term(), channel()) -> term().
handle_method(Handle, #'tx.commit'{} = Commit, Content, Channel) ->
    case element(position(tx), Channel) of
        {Publishes, [_ | _] = Acks} ->
            Acknowledge = fun(Confirmed) -> Handle(Commit, Content, with_tx({lqueue:new(), Acks}, Confirmed)) end,
            put(?MODULE, {Acks, Acknowledge}),
            Handle(Commit, Content, with_tx({Publishes, []}, Channel));
        _ ->
            Handle(Commit, Content, Channel)
    end;
handle_method(Handle, Method, Content, Channel) ->
    safeguard_deliveries:handle_method(Handle, Method, Content, Channel). % a function has only one guard

%% Called once every queue has answered. A refusal closes the channel, so any that it has recorded is of this commit.
-spec complete_tx(fun(), channel()) -> channel().
complete_tx(Complete, Channel) ->
    case {element(position(rejected), Channel), erase(?MODULE)} of
        {[_ | _], _} ->
            Complete(with_tx(failed, Channel));
        {_, undefined} ->
            Complete(Channel);
        {_, {_, Acknowledge}} ->
            {noreply, Committed} = Acknowledge(Channel),
            Committed
    end.

%% The acknowledgments of the calling channel's commit, while that waits for its queues.
-spec deferred() -> [{Outcome :: term(), Deliveries :: [tuple()]}].
deferred() ->
    case get(?MODULE) of
        {Acks, _} -> Acks;
        undefined -> []
    end.

with_tx(Tx, Channel) -> setelement(position(tx), Channel, Tx).

position(Field) -> safeguard_code:internal(rabbit_channel, {ch, Field}).
