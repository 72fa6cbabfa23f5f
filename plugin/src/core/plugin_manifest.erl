%% Reads guards.json, which the build puts beside the compiled modules. plugin/README.md describes its keys.
-module(plugin_manifest).
-export([guards/0, mistakes/1, parts_served/2, installed_version/0]).

-type version() :: [non_neg_integer()].
-type purpose() :: #{part := atom(), since := version(), fixed := [version()]}.
-type guard() :: #{name := string(), module := module(), functions := [{atom(), arity()}], owner := module(),
                   unprotected := string() | required, purposes := [purpose()]}.

%% For all versions of RabbitMQ.
-spec guards() -> [guard()].
guards() ->
    {ok, Text} = file:read_file(filename:join(filename:dirname(code:which(?MODULE)), "guards.json")),
    lists:map(fun guard/1, json:decode(Text)).

guard(#{~"module" := Module, ~"functions" := Functions, ~"owner" := Owner, ~"unprotected" := Text, ~"purposes" := Purposes}) ->
    #{name => unicode:characters_to_list([Module, ":" | lists:join(", ", Functions)]),
      module => binary_to_atom(Module),
      functions => lists:map(fun function/1, Functions),
      owner => binary_to_atom(Owner),
      unprotected => case Text of null -> required; _ -> binary_to_list(Text) end,
      purposes => lists:map(fun purpose/1, Purposes)}.

function(Text) ->
    [Name, Arity] = binary:split(Text, ~"/"),
    {binary_to_atom(Name), binary_to_integer(Arity)}.

purpose(#{~"part" := Part} = Purpose) ->
    #{part => binary_to_atom(Part),
      since => version(maps:get(~"since", Purpose, ~"0.0.0")),
      fixed => lists:map(fun version/1, maps:get(~"fixed", Purpose, []))}.

%% A second guard would silently replace the first, and a missing one would crash the guarded function's callers.
-spec mistakes([guard()]) -> [string()].
mistakes(Guards) ->
    Guarded = [{Module, F, A} || #{module := Module, functions := Functions} <- Guards, {F, A} <- Functions],
    Repeated = [io_lib:format("~ts:~ts/~b has more than one guard in guards.json;", [Module, F, A])
                || {Module, F, A} <- lists:usort(Guarded -- lists:usort(Guarded))],

    Missing = [io_lib:format("~ts does not export ~ts/~b, which guards.json needs;", [Owner, F, A + 1])
               || #{owner := Owner, functions := Functions} <- Guards, {F, A} <- Functions,
                  not plugin_check:exists({Owner, F, A + 1})],
    lists:map(fun lists:flatten/1, Repeated ++ Missing).

%% The parts that need a guard on a version of RabbitMQ. Purpose.applies_to in rabbitmq_ec2/drills/guard_manifest.py is the same.
-spec parts_served(guard(), version()) -> [atom()].
parts_served(#{purposes := Purposes}, Version) ->
    [Part || #{part := Part, since := Since, fixed := Fixed} <- Purposes, Version >= Since, not has_fix(Version, Fixed)].

has_fix(_, []) ->
    false;
has_fix([Major, Minor, _] = Version, Fixed) ->
    IsInSeries = lists:any(fun(First) -> lists:prefix([Major, Minor], First) andalso Version >= First end, Fixed),
    IsInSeries orelse Version >= lists:max(Fixed).

%% From the file, because the boot check does not load the application.
-spec installed_version() -> version().
installed_version() ->
    {ok, [{application, rabbit, Keys}]} = file:consult(code:where_is_file("rabbit.app")),
    version(proplists:get_value(vsn, Keys)).

%% A prerelease, such as 4.5.0-rc.1, counts as its release.
version(Text) ->
    {match, Numbers} = re:run(Text, "^([0-9]+)\\.([0-9]+)\\.([0-9]+)", [{capture, all_but_first, binary}]),
    lists:map(fun binary_to_integer/1, Numbers).
