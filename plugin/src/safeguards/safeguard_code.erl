%% Puts guards around functions of RabbitMQ for which it has no plugin hook. plugin/README.md lists the defects.
%%
%% A module lists the functions that it guards in a `guards` attribute, and exports each with one more argument: the
%% original comes first. The node recompiles the guarded modules from their debug information when it compiles the plugin,
%% and the broker loads them before it recovers any queue. RabbitMQ's own files stay as they are.
-module(safeguard_code).
-export([build/0, load/0, unload/0]).

-rabbit_boot_step({?MODULE, [{description, "guards around functions of RabbitMQ"},
                             {mfa, {?MODULE, load, []}},
                             {cleanup, {?MODULE, unload, []}},
                             {requires, pre_boot},
                             {enables, kernel_ready}]}).

-define(GUARDS, [quorum_votes, safeguard_declarations, safeguard_messages, safeguard_priorities,
                 safeguard_redeliveries, safeguard_replicas, safeguard_supervisors, safeguard_values]).

%% Writes the guarded modules. Returns a text for each that does not fit.
build() ->
    ok = filelib:ensure_path(directory()),
    Requests = [erpc:send_request(node(), fun() -> build(Module, Functions) end) || Module := Functions <- guarded()],
    lists:append([erpc:receive_response(Request) || Request <- Requests]).

%% Module => {Function, Arity} => guard module.
guarded() ->
    Guards = ?GUARDS ++ [safeguard_stomp || safeguard_stomp:is_native()],
    All = [{Guard, MFA} || Guard <- Guards, {guards, MFAs} <- Guard:module_info(attributes), MFA <- MFAs],
    Grouped = maps:groups_from_list(fun({_, {M, _, _}}) -> M end, fun({Guard, {_, F, A}}) -> {{F, A}, Guard} end, All),
    #{Module => maps:from_list(Functions) || Module := Functions <- Grouped}.

build(Module, Functions) ->
    try
        {Module, Original, _} = code:get_object_code(Module),
        {ok, {_, [{abstract_code, {raw_abstract_v1, Forms}}]}} = beam_lib:chunks(Original, [abstract_code]),
        [error({missing, Function}) || Function <- maps:keys(Functions) -- [{F, A} || {function, _, F, A, _} <- Forms]],
        {ok, Module, Code} = compile:forms(lists:flatmap(fun(Form) -> wrap(Form, Functions) end, Forms),
                                           [deterministic, return_errors]),
        ok = file:write_file(file(Module, Original), Code),
        []
    catch error:Reason -> [io_lib:format("guards of ~ts (safeguards): ~0P;", [Module, Reason, 8])]
    end.

%% f(A, B) becomes: f(A, B) -> Guard:f(fun unguarded_f/2, A, B).
wrap({function, At, Name, Arity, Clauses}, Functions) when is_map_key({Name, Arity}, Functions) ->
    Renamed = list_to_atom("unguarded_" ++ atom_to_list(Name)),
    Args = [{var, At, list_to_atom("A" ++ integer_to_list(N))} || N <- lists:seq(1, Arity)],
    Guard = {remote, At, {atom, At, map_get({Name, Arity}, Functions)}, {atom, At, Name}},
    Call = {call, At, Guard, [{'fun', At, {function, Renamed, Arity}} | Args]},
    [{function, At, Name, Arity, [{clause, At, Args, [], [Call]}]}, {function, At, Renamed, Arity, Clauses}];
wrap(Form, _) -> [Form].

load() ->
    lists:foreach(fun load/1, [Module || plugin_parts:runs(?MODULE), Module := _ <- guarded()]).

%% A module is missing if its plugin is not enabled, and already guarded after `rabbitmqctl stop_app`.
load(Module) ->
    maybe
        {Module, Original, _} ?= code:get_object_code(Module),
        File = file(Module, Original),
        false ?= code:is_loaded(Module) =:= {file, File},
        Result = maybe {ok, Code} ?= file:read_file(File), code:load_binary(Module, File, Code) end,
        Result =:= {module, Module} orelse plugin_parts:report("cannot guard ~ts: ~0p", [Module, Result])
    end.

unload() ->
    _ = [code:load_file(Module) || Module := _ <- guarded(), code:is_loaded(Module) =/= false, code:soft_purge(Module)],
    ok.

%% The name holds the original's checksum, so that a copy is never loaded into another build of RabbitMQ.
file(Module, Original) ->
    {ok, {_, Checksum}} = beam_lib:md5(Original),
    filename:join(directory(), lists:flatten(io_lib:format("~ts-~ts.beam", [Module, binary:encode_hex(Checksum)]))).

directory() -> filename:join(filename:dirname(filename:dirname(code:which(?MODULE))), "guarded").
