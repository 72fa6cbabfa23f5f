%% Puts guards around functions of RabbitMQ for which it has no plugin hook. guards.json lists them (plugin_manifest).
%%
%% A guard's owner exports each function with one more argument: the original comes first. A guard that does not fit is left
%% out, and the status shows its sentence on what is then unprotected. If it is required, the boot fails.
%% The owner's `internals` attribute lists the private functions and {Record, Field} pairs that its guards need: see internal/2.
%%
%% The node recompiles the guarded modules from their debug information when it compiles the plugin, and the broker loads
%% them before it recovers any queue. RabbitMQ's own files stay as they are.
-module(safeguard_code).
-export([guards/0, is_optional/1, is_guarded/1, build/1, load/0, load_missing/0, unload/0, internal/2]).

-rabbit_boot_step({?MODULE, [{description, "guards around functions of RabbitMQ"},
                             {mfa, {?MODULE, load, []}},
                             {cleanup, {?MODULE, unload, []}},
                             {requires, pre_boot},
                             {enables, kernel_ready}]}).

%% The guards for the installed RabbitMQ and the enabled parts.
guards() ->
    Version = plugin_manifest:installed_version(),
    [Guard#{internals => proplists:get_value(internals, Owner:module_info(attributes), [])}
     || plugin_parts:runs(?MODULE), #{owner := Owner} = Guard <- plugin_manifest:guards(), plugin_parts:runs(Owner),
        lists:any(fun plugin_parts:is_on/1, plugin_manifest:parts_served(Guard, Version))].

%% Whether a module of the plugin has guards, and all of them can be left out.
is_optional(Module) ->
    Texts = [Text || #{owner := Owner, unprotected := Text} <- plugin_manifest:guards(), Owner =:= Module],
    Texts =/= [] andalso not lists:member(required, Texts).

%% Writes the guarded modules, without the guards of the plugin's modules in Off. Returns a text for each required guard
%% that does not fit, and {Name, Unprotected} for each other one.
build(Off) ->
    ok = filelib:ensure_path(plugin_optional:directory()),
    {Unfit, Others} = lists:partition(fun(#{owner := Owner}) -> lists:member(Owner, Off) end, guards()),
    Requests = [erpc:send_request(node(), fun() -> build(Module, Guards) end)
                || Module := Guards <- maps:groups_from_list(fun(#{module := Module}) -> Module end, Others)],
    Failed = [{Guard, calls} || Guard <- Unfit] ++ lists:append([erpc:receive_response(Request) || Request <- Requests]),
    {[io_lib:format("the guard of ~ts (safeguards): ~0P;", [Name, Why, 8]) || {#{name := Name, unprotected := required}, Why} <- Failed],
     lists:sort([{Name, Text} || {#{name := Name, unprotected := [_ | _] = Text}, _} <- Failed])}.

%% Returns the guards that do not fit, with the reason.
build(Module, Guards) ->
    try
        {Module, Original, _} = code:get_object_code(Module),
        {ok, {_, [{abstract_code, {raw_abstract_v1, Forms}}]}} = beam_lib:chunks(Original, [abstract_code]),
        Defined = lists:flatmap(fun defined/1, Forms),
        Fits = fun(#{functions := Functions, internals := Internals}) -> lists:usort(Functions ++ Internals) -- Defined =:= [] end,
        {Fit, Unfit} = lists:partition(Fits, Guards),
        Exposed = expose(lists:usort([Internal || #{internals := Internals} <- Fit, Internal <- Internals]), Forms),
        Owners = #{Function => Owner || #{owner := Owner, functions := Functions} <- Fit, Function <- Functions},
        [begin
             {ok, Module, Code} = compile:forms(lists:flatmap(fun(Form) -> wrap(Form, Owners) end, Exposed),
                                                [deterministic, return_errors]),
             ok = filelib:ensure_dir(file(Module, Original)),
             ok = file:write_file(file(Module, Original), Code)
         end || Fit =/= []],
        [{Guard, missing} || Guard <- Unfit]
    catch error:Reason -> [{Guard, Reason} || Guard <- Guards]
    end.

defined({function, _, Name, Arity, _}) -> [{Name, Arity}];
defined({attribute, _, record, {Record, Fields}}) -> [{Record, field_name(Field)} || Field <- Fields];
defined(_) -> [].

field_name({typed_record_field, Field, _}) -> field_name(Field);
field_name(Field) -> erl_parse:normalise(element(3, Field)).

%% A private function of a guarded module, or the position of a field in one of its records.
-spec internal(module(), {atom(), arity() | atom()}) -> fun() | pos_integer().
internal(Module, Internal) -> Module:guard_internal(Internal).

%% Adds and exports: guard_internal({f, 2}) -> fun f/2; guard_internal({record, field}) -> #record.field.
expose([], Forms) ->
    Forms;
expose(Internals, Forms) ->
    {Attributes, Rest} = lists:splitwith(fun(Form) -> element(1, Form) =/= function end, Forms),
    Clauses = [{clause, 0, [erl_parse:abstract(Internal)], [], [expression(Internal)]} || Internal <- Internals],
    Attributes ++ [{attribute, 0, export, [{guard_internal, 1}]} | Rest] ++ [{function, 0, guard_internal, 1, Clauses}].

expression({Name, Arity}) when is_integer(Arity) -> {'fun', 0, {function, Name, Arity}};
expression({Record, Field}) -> {record_index, 0, Record, {atom, 0, Field}}.

%% f(A, B) becomes: f(A, B) -> Guard:f(fun unguarded_f/2, A, B).
wrap({function, At, Name, Arity, Clauses}, Functions) when is_map_key({Name, Arity}, Functions) ->
    Renamed = list_to_atom("unguarded_" ++ atom_to_list(Name)),
    Args = [{var, At, list_to_atom("A" ++ integer_to_list(N))} || N <- lists:seq(1, Arity)],
    Guard = {remote, At, {atom, At, map_get({Name, Arity}, Functions)}, {atom, At, Name}},
    Call = {call, At, Guard, [{'fun', At, {function, Renamed, Arity}} | Args]},
    [{function, At, Name, Arity, [{clause, At, Args, [], [Call]}]}, {function, At, Renamed, Arity, Clauses}];
wrap(Form, _) -> [Form].

%% Khepri extracts the fun of a transaction from the module's file on the code path, and fails if other code is loaded.
%% A channel passes one to unbind, which calls rabbit_amqqueue. The other copies stay off the path, so that no guard becomes part of a transaction.
load() ->
    remove_from_path(),
    lists:foreach(fun load/1, guarded()),
    add_to_path().

%% For a plugin that is enabled later. The path stays as it is, because channels are running.
-spec load_missing() -> ok.
load_missing() -> lists:foreach(fun load/1, [Module || Module <- guarded(), not is_guarded(Module)]).

add_to_path() ->
    Loaded = [code:is_loaded(Module) || Module <- [rabbit_channel, rabbit_amqqueue]],
    code:add_pathsa([filename:dirname(File) || {file, File} <- Loaded, is_copy(File)]).

remove_from_path() -> lists:foreach(fun code:del_path/1, lists:filter(fun is_copy/1, code:get_path())).

is_copy(Path) -> lists:prefix(plugin_optional:directory(), Path).

guarded() ->
    LeftOut = [binary_to_list(Name) || #{name := Name} <- plugin_optional:left_out()],
    lists:usort([Module || #{name := Name, module := Module} <- guards(), not lists:member(Name, LeftOut)]).

%% Whether the broker runs the guarded copy of one of RabbitMQ's modules.
-spec is_guarded(module()) -> boolean().
is_guarded(Module) ->
    case code:is_loaded(Module) of
        {file, File} when is_list(File) -> is_copy(File);
        _ -> false
    end.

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
    remove_from_path(),
    _ = [code:load_file(Module) || Module <- guarded(), code:is_loaded(Module) =/= false, code:soft_purge(Module)],
    add_to_path(). % if a channel still runs older code, so that the copy stays loaded

%% The path holds the original's checksum, so that a copy is never loaded into another build of RabbitMQ.
file(Module, Original) ->
    {ok, {_, Checksum}} = beam_lib:md5(Original),
    filename:join(plugin_optional:directory(), lists:flatten(io_lib:format("~ts/~ts.beam", [binary:encode_hex(Checksum), Module]))).
