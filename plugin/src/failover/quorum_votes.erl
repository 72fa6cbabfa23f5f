%% Keeps votes fast on a node whose CPUs are saturated.
%%
%% All replicas store their votes and their applied index in one DETS file, with several file operations each. After every
%% operation, that file's process queues behind the busy replicas. With 100 of them a vote then takes longer than Ra's
%% election timeout, and than RabbitMQ allows a declaration. The process mostly waits for I/O, so it starves no other.
-module(quorum_votes).
-export([prioritize/0]).

%% Milliseconds.
-define(TIMEOUT, 5000).

%% Repeat it, because Ra can reopen the file. A process can only set its own priority.
prioritize() ->
    try
        Pid = dets_server:get_pid(ra_log_meta),
        process_info(Pid, priority) =:= {priority, normal}
            andalso sys:replace_state(Pid, fun(State) -> process_flag(priority, high), State end, ?TIMEOUT),
        ok
    catch _:_ -> ok % the log is stopped or stalled
    end.
