%% Checks the plugin against the installed RabbitMQ before it starts: the Erlang compiler checks neither calls into other
%% modules nor the data that they return. Disabled parts are not checked, and optional code that does not fit is left out.
-module(plugin_check).
-export([main/0, missing/0, exists/1]).

%% Prints what is left out, or else what cannot be and exits with 1. The plain arguments name the disabled parts.
main() ->
    application:set_env(rabbitmq_quorum_delayed_exchange, off, [list_to_atom(Part) || Part <- init:get_plain_arguments()]),
    case misfits() of
        [] -> [io:format("~ts: ~ts~n", [N, Text]) || #{name := N, unprotected := Text} <- plugin_optional:left_out()], halt(0);
        Misfits -> [io:format("~ts~n", [Misfit]) || Misfit <- Misfits], halt(1)
    end.

%% Also builds the guarded modules for the broker. The checks of the data then run on them.
misfits() ->
    Steps = missing_steps(),
    Lacking = [{Module, io_lib:format("~ts:~ts/~b", [M, F, A])} || {Module, {M, F, A}} <- missing()] ++ Steps,
    Unfit = lists:usort([Module || {Module, _} <- Lacking]),
    Features = [Feature || {Modules, _} = Feature <- plugin_optional:features(), Modules -- Unfit =/= Modules],
    Off = [Module || {Modules, _} <- Features, Module <- Modules] ++ [Module || Module <- Unfit, safeguard_code:is_optional(Module)],
    maybe
        [] ?= plugin_manifest:mistakes(plugin_manifest:guards()),
        [] ?= lists:uniq([What || {Module, What} <- Lacking, not lists:member(Module, Off)]),
        {[], Guards} ?= safeguard_code:build(Off),
        plugin_optional:save(Off, [{atom_to_list(Module), Text} || {[Module | _], Text} <- Features] ++ Guards),
        %% RabbitMQ does not start if a module names an unknown boot step, whether that module runs or not.
        [file:delete(code:which(Module)) || {Module, _} <- Steps],
        ok = safeguard_code:load(),
        plugin_shapes:of_server()
    else
        {Required, _} -> Required;
        Missing -> Missing
    end.

%% The functions that the plugin calls and the server lacks, each with its caller.
missing() -> [Call || Beam <- own_beams(), {_, Function} = Call <- calls(Beam), not exists(Function)].

%% A module lists functions that it passes by name in a `calls` attribute.
calls(Beam) ->
    {ok, {Module, [{imports, Imports}, {attributes, Attributes}]}} = beam_lib:chunks(Beam, [imports, attributes]),
    [{Module, Call} || plugin_parts:runs(Module), Call <- Imports ++ proplists:get_value(calls, Attributes, [])].

exists({M, F, A}) ->
    case code:which(M) of
        preloaded -> erlang:function_exported(M, F, A);
        non_existing -> false;
        Beam -> {ok, {_, [{exports, Exports}]}} = beam_lib:chunks(Beam, [exports]), lists:member({F, A}, Exports)
    end.

missing_steps() ->
    Own = lists:flatmap(fun steps/1, own_beams()),
    Known = [Name || {_, Name, _} <- Own ++ lists:flatmap(fun steps/1, beams(code:which(rabbit)))],
    [{Module, "the boot step " ++ atom_to_list(Name)}
     || {Module, _, Step} <- Own, {Key, Names} <- Step, Key =:= requires orelse Key =:= enables,
        Name <- lists:flatten([Names]), not lists:member(Name, Known)].

steps(Beam) ->
    {ok, {Module, [{attributes, Attributes}]}} = beam_lib:chunks(Beam, [attributes]),
    [{Module, Name, Step} || {Name, Step} <- proplists:get_value(rabbit_boot_step, Attributes, [])].

own_beams() -> beams(code:which(?MODULE)).

beams(Beside) -> filelib:wildcard(filename:join(filename:dirname(Beside), "*.beam")).
