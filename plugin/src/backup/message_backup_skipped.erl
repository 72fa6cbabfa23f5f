%% The delayed messages that a restore has passed over, by their number in the backup, so that a repetition can add
%% exactly those. It is stored in a queue's record, so it takes two bits a message, and none if nothing was skipped.
-module(message_backup_skipped).
-export([has/2, note/2, counts/1]).

-define(ELSEWHERE, 1).
-define(UNROUTED, 2).

has(Number, Tally) -> code_at(Number, bits(Tally)) > 0.

%% Fates is an ascending [{Number, Fate}], as from message_backup_delayed:fate/5.
note(Fates, Tally) ->
    Bits = bits(Tally),
    case [{Number, code(Fate)} || {Number, Fate} <- Fates, code(Fate) =/= code_at(Number, Bits)] of
        [] -> Tally;
        [{First, _} | _] = Changes ->
            {Last, _} = lists:last(Changes),
            Codes = maps:from_list(Changes),
            New = << <<(maps:get(Number, Codes, code_at(Number, Bits))):2>> || Number <- lists:seq(First, Last) >>,
            <<Before:(2 * First)/bits, _:(bit_size(New))/bits, After/bits>> =
                <<Bits/bits, 0:(max(0, 2 * (Last + 1) - bit_size(Bits)))>>,
            Tally#{skipped => <<Before/bits, New/bits, After/bits>>}
    end.

%% `unrouted` are those of `skipped` that no queue at all would have received.
counts(Tally) -> counts(bits(Tally), 0, 0).

counts(<<0:2, Rest/bits>>, Skipped, Unrouted) -> counts(Rest, Skipped, Unrouted);
counts(<<?ELSEWHERE:2, Rest/bits>>, Skipped, Unrouted) -> counts(Rest, Skipped + 1, Unrouted);
counts(<<?UNROUTED:2, Rest/bits>>, Skipped, Unrouted) -> counts(Rest, Skipped + 1, Unrouted + 1);
counts(<<>>, Skipped, Unrouted) -> #{skipped => Skipped, unrouted => Unrouted}.

bits(Tally) -> maps:get(skipped, Tally, <<>>).

code(elsewhere) -> ?ELSEWHERE;
code(unrouted) -> ?UNROUTED;
code(_) -> 0.

code_at(Number, Bits) -> case Bits of <<_:(2 * Number)/bits, Code:2, _/bits>> -> Code; _ -> 0 end.
