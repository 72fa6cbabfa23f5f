%% Replaces a message's priority with its rank in one quorum queue, and restores it when the message leaves that queue.
-module(quorum_compat_priority).
-include_lib("rabbit/include/mc.hrl").
-export([ranked/2, published/1]).

%% Annotations with atom keys are not sent to clients. Every release knows this atom, which a restore requires.
-define(PUBLISHED, priority).

ranked(Rank, Msg) ->
    case mc:priority(Msg) of
        Rank -> Msg;
        undefined -> mc:set_annotation(?ANN_PRIORITY, Rank, mc:set_annotation(?PUBLISHED, none, Msg));
        Priority -> mc:set_annotation(?ANN_PRIORITY, Rank, mc:set_annotation(?PUBLISHED, Priority, Msg))
    end.

published({mc, _, _, #{?PUBLISHED := _}} = Ranked) ->
    case mc:take_annotation(?PUBLISHED, Ranked) of
        {Priority, Msg} when is_integer(Priority) -> mc:set_annotation(?ANN_PRIORITY, Priority, Msg);
        {_, Msg} -> element(2, mc:take_annotation(?ANN_PRIORITY, Msg))
    end;
published(Msg) -> Msg.
