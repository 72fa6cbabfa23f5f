%% Syncs the name of a quorum queue's new replica before that replica accepts a message.
%%
%% Ra saves its table of names only after half a second without changes. After a crash it skips the log entries of a
%% replica that is not in the table, and RabbitMQ starts that replica empty.
-module(safeguard_registration).
-export([register_name/7]).

%% A replica that restarts leaves the table unchanged, and DETS then writes nothing. The stream coordinator has a table of
%% its own, and is left alone: nothing would start its first election after a crash, if its name were saved.
register_name(Register, Names, Id, Pid, Parent, Name, Cluster) ->
    case {Register(Names, Id, Pid, Parent, Name, Cluster), Names} of
        {ok, #{directory_rev := ra_directory_reverse}} -> ok = dets:sync(ra_directory_reverse);
        {Result, _} -> Result
    end.
