%% Appends the audit trail to files of its own, which the node ships (rabbitmq_ec2/node/logs/audit_files.py).
%%
%% RabbitMQ's log would not do: its handler and the journal both drop lines in a flood, and a client can put text there.
%% A line is the time in milliseconds, a space and the text. Files are named by ascending numbers, and only the last grows.
-module(audit_log).
-behaviour(gen_server).
-export([start_link/0, write/1, add/2]).
-export([init/1, handle_call/3, handle_cast/2, handle_info/2, terminate/2]).

%% With an underscore, it could be a quorum queue's internal name.
-define(SERVER, 'audit-log').

%% Lines an hour for each of the allowances in key/1. That is about 20 MB, as for the node's other logs (budget.py).
-define(HOURLY, 100000).
%% The same for a client's temporary queues, of which it may delete one for each request. That is about 20 kB.
-define(HOURLY_TEMPORARY, 100).
%% The fields that stay in a line with a sum.
-define(SUMMED_BY, [action, kind, vhost, user, temporary]).
%% Milliseconds between the lines that have sums.
-define(SUMS_EVERY, 5000).
%% Together they bound the disk space at about 200 MB, and with it the backlog while CloudWatch Logs is unreachable.
-define(FILE_BYTES, 1000000).
-define(FILES, 200).

-record(log, {directory :: file:filename_all(), file = none :: file:filename_all() | none, bytes = 0 :: non_neg_integer()}).

-spec start_link() -> gen_server:start_ret().
start_link() -> gen_server:start_link({local, ?SERVER}, ?MODULE, [], []).

%% The caller counts, so that a flood does not reach this process's mailbox.
-spec write(plugin_audit:details()) -> ok.
write(Fields) ->
    Used = {used, hour(), key(Fields)},
    Allowance = case Fields of #{temporary := true} -> ?HOURLY_TEMPORARY; _ -> ?HOURLY end,
    try ets:update_counter(?MODULE, Used, 1, {Used, 0}) of
        Lines when Lines =< Allowance -> gen_server:cast(?SERVER, {os:system_time(millisecond), audit_line:format(Fields)});
        _ -> sum(maps:with(?SUMMED_BY, Fields), maps:get(count, Fields, 0), 1)
    catch error:badarg -> divert(audit_line:format(Fields)) % this process is not running
    end.

-spec add(plugin_audit:details(), non_neg_integer()) -> ok.
add(Fields, Count) ->
    try sum(Fields, Count, 0)
    catch error:badarg -> write(Fields#{count => Count})
    end.

%% A flood uses up only its own allowance, and one of small counts cannot hide an action with a larger one.
key(Fields) -> {maps:with(?SUMMED_BY, Fields), digits(maps:get(count, Fields, unknown))}.

digits(unknown) -> unknown;
digits(0) -> 0;
digits(Count) -> 1 + digits(Count div 10).

sum(Fields, Count, Omitted) ->
    _ = ets:update_counter(?MODULE, {sum, Fields}, [{2, Count}, {3, Omitted}], {{sum, Fields}, 0, 0}),
    ok.

hour() -> os:system_time(second) div 3600.

divert(Text) -> logger:warning("Not in the audit trail: ~ts", [Text]).

-spec init([]) -> {ok, #log{}}.
init([]) ->
    process_flag(trap_exit, true),
    _ = ets:new(?MODULE, [named_table, public]),
    {ok, _} = timer:send_interval(?SUMS_EVERY, sums),
    #{log_base_dir := Logs} = rabbit_prelaunch:get_context(),
    {ok, #log{directory = filename:join(Logs, "audit")}}.

%% Answers when all earlier actions are in the files.
-spec handle_call(flush, gen_server:from(), #log{}) -> {reply, ok, #log{}}.
handle_call(flush, _, Log) -> {reply, ok, append_sums(Log)}.

-spec handle_cast({integer(), binary()}, #log{}) -> {noreply, #log{}}.
handle_cast({Time, Text}, Log) -> {noreply, append(Time, Text, Log)}.

-spec handle_info(term(), #log{}) -> {noreply, #log{}}.
handle_info(sums, Log) ->
    _ = ets:select_delete(?MODULE, [{{{used, '$1', '_'}, '_'}, [{'=/=', '$1', hour()}], [true]}]),
    {noreply, append_sums(Log)};
handle_info(_, Log) ->
    {noreply, Log}.

-spec terminate(term(), #log{}) -> #log{}.
terminate(_, Log) -> append_sums(Log).

append_sums(Log) ->
    Sums = [Sum || [Fields] <- ets:match(?MODULE, {{sum, '$1'}, '_', '_'}), Sum <- ets:take(?MODULE, {sum, Fields})],
    lists:foldl(fun(Sum, Last) -> append(os:system_time(millisecond), summary(Sum), Last) end, Log, Sums).

summary({{sum, Fields}, Count, 0}) -> audit_line:format(Fields#{count => Count});
summary({{sum, Fields}, Count, Omitted}) -> audit_line:format(Fields#{count => Count, omitted_lines => Omitted}).

%% After a failure, the next line starts a new file, because this one may end in half a line.
append(Time, Text, #log{directory = Directory, file = File, bytes = Bytes} = Log) when File =:= none; Bytes > ?FILE_BYTES ->
    append_to(next_file(Directory), Time, Text, Log#log{bytes = 0});
append(Time, Text, #log{file = File} = Log) ->
    append_to(File, Time, Text, Log).

append_to(File, Time, Text, #log{bytes = Bytes} = Log) ->
    Line = [integer_to_binary(Time), $\s, Text, $\n],
    case file:write_file(File, Line, [append, raw]) of
        ok ->
            Log#log{file = File, bytes = Bytes + iolist_size(Line)};
        {error, Reason} ->
            divert(Text),
            plugin_parts:report("cannot write the audit trail to ~ts: ~ts", [File, file:format_error(Reason)]),
            discard_if_empty(File),
            Log#log{file = none}
    end.

%% On a full disk, empty files would otherwise displace those with lines.
discard_if_empty(File) ->
    case filelib:file_size(File) of
        0 -> file:delete(File);
        _ -> ok
    end.

%% The number is the time, so that it also ascends after someone has emptied the directory.
next_file(Directory) ->
    _ = filelib:ensure_path(Directory),
    Numbers = [Number || Name <- filelib:wildcard("*.log", Directory), {Number, ".log"} <- [string:to_integer(Name)]],
    Path = fun(Number) -> filename:join(Directory, integer_to_list(Number) ++ ".log") end,

    Outdated = lists:sublist(lists:sort(Numbers), max(0, length(Numbers) + 1 - ?FILES)),
    lists:foreach(fun(Number) -> file:delete(Path(Number)) end, Outdated),
    Path(lists:max([os:system_time(millisecond) | [Number + 1 || Number <- Numbers]])).
