%% Limits the length of crash reports. RabbitMQ prints the whole state and mailbox of a process that crashes, which takes
%% a hundred times their size in memory. So one process that held 30 MB could end the node.
-module(safeguard_reports).
-export([register/0, unregister/0, filter/2]).

%% Characters, which Erlang divides among the parts of a report.
-define(LONGEST, 32768).

register() -> plugin_parts:runs(?MODULE) andalso logger:add_primary_filter(?MODULE, {fun ?MODULE:filter/2, ?LONGEST}).

unregister() -> logger:remove_primary_filter(?MODULE).

filter(#{meta := #{report_cb := Format} = Meta} = Event, Longest) when is_function(Format, 2) ->
    Event#{meta := Meta#{report_cb := fun(Report, Options) -> Format(Report, Options#{chars_limit => Longest}) end}};
filter(_, _) -> ignore.
