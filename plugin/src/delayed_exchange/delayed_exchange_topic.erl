%% Topic patterns, as exchanges of the type `topic` match them: `*` stands for one word, `#` for any number.
-module(delayed_exchange_topic).
-export([words/1, matches_any/2]).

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
