%% Guards a plugin that is enabled while the broker runs, as `migrate plugins on` does, before any of its processes start.
-module(safeguard_plugins).
-export([load_applications/2]).

-spec load_applications(fun(), [atom()]) -> ok.
load_applications(Load, Applications) ->
    Result = Load(Applications),
    safeguard_code:load_missing(),
    Result.
