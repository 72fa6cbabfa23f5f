-module(plugin_app).
-behaviour(application).
-export([start/2, stop/1]).

start(_, _) -> plugin_parts:start_link().
stop(_) -> ok.
