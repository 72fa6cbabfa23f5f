%% Checks the plugin against the installed RabbitMQ before it starts: the Erlang compiler checks neither calls into other
%% modules nor the data that they return. Disabled parts are not checked.
-module(plugin_check).
-export([main/0, missing/0, exists/1]).

%% Prints each incompatibility, and exits with 1 if there is any. The plain arguments name the disabled parts.
main() ->
    application:set_env(rabbitmq_quorum_delayed_exchange, off, [list_to_atom(Part) || Part <- init:get_plain_arguments()]),
    Misfits = case missing() of
                  [] -> guard() ++ plugin_shapes:of_server();
                  Missing -> [io_lib:format("~ts:~ts/~b", [M, F, A]) || {M, F, A} <- Missing]
              end,
    [io:format("~ts~n", [Misfit]) || Misfit <- Misfits],
    halt(min(length(Misfits), 1)).

%% Also builds the guarded modules for the broker. The other checks then run on them.
guard() ->
    maybe
        [] ?= [Misfit || plugin_parts:runs(safeguard_code), Misfit <- safeguard_code:build()],
        ok = safeguard_code:load(),
        []
    end.

%% The functions that the plugin calls and the server lacks.
missing() ->
    Beams = filelib:wildcard(filename:join(filename:dirname(code:which(?MODULE)), "*.beam")),
    [Call || Call <- lists:usort(lists:flatmap(fun calls/1, Beams)), not exists(Call)].

%% A module lists functions that it passes by name in a `calls` attribute.
calls(Beam) ->
    {ok, {Module, [{imports, Imports}, {attributes, Attributes}]}} = beam_lib:chunks(Beam, [imports, attributes]),
    [Call || plugin_parts:runs(Module), Call <- Imports ++ proplists:get_value(calls, Attributes, [])].

exists({M, F, A}) ->
    case code:which(M) of
        preloaded -> erlang:function_exported(M, F, A);
        non_existing -> false;
        Beam -> {ok, {_, [{exports, Exports}]}} = beam_lib:chunks(Beam, [exports]), lists:member({F, A}, Exports)
    end.
