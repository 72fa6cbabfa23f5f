%% The text of an audit line: `key=value` pairs. Whatever a client chose is in quotes, so it cannot add a field or a line.
-module(audit_line).
-export([format/1]).

-define(FIRST, [action, kind, name, vhost, count, user, address, via]).
%% Bytes of one value. A queue's name has at most 255, but a pattern or a policy has no limit.
-define(LONGEST, 1024).

-spec format(plugin_audit:details()) -> binary().
format(Fields) ->
    Keys = [Key || Key <- ?FIRST, is_map_key(Key, Fields)] ++ lists:sort(maps:keys(Fields) -- ?FIRST),
    iolist_to_binary(lists:join($\s, [[atom_to_binary(Key), $=, value(map_get(Key, Fields))] || Key <- Keys])).

value(Number) when is_integer(Number) -> integer_to_binary(Number);
value(Word) when is_atom(Word) -> atom_to_binary(Word);
value(<<Start:?LONGEST/binary, _, _/binary>>) -> [value(Start), "..."];
value(<<Text/binary>>) -> [$", escaped(Text), $"].

escaped(<<>>) -> [];
escaped(<<Byte, Rest/binary>>) when Byte =:= $"; Byte =:= $\\ -> [$\\, Byte | escaped(Rest)];
escaped(<<Character/utf8, Rest/binary>>) when Character >= $\s, Character =/= 127 -> [<<Character/utf8>> | escaped(Rest)];
escaped(<<Byte, Rest/binary>>) -> ["\\x", binary:encode_hex(<<Byte>>, lowercase) | escaped(Rest)].
