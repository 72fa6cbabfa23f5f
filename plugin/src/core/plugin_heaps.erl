%% Gives a channel or replica a larger heap while it is busy, so that it collects garbage less often.
%%
%% As a fixed setting, that heap would cost most of a MiB for every channel and queue. The node's CPU bounds how many
%% processes are busy at once, at about 60 for each core, and each keeps the heap for some seconds longer.
-module(plugin_heaps).
-export([fit/1]).

%% Words. Four times as many are slower, because they no longer fit the CPU's cache.
-define(LARGE, 32768).
%% Reductions per millisecond from which a process is busy, and the milliseconds over which they are counted.
-define(BUSY, 500).
-define(PERIOD, 1000).
%% Only a collection frees message bodies, so fewer collections would raise the peak of a flood of large ones. After a
%% message of more than these bytes, a process keeps its usual heap for these milliseconds. That outlasts the time
%% for which a flooded replica receives messages without applying any.
-define(LARGE_MESSAGE, 65536).
-define(AFTER_LARGE_MESSAGE, 30000).

%% Call it in the process, with each message or command. An idle leader or follower gets here with its tick. An idle
%% channel does not, but it hibernates, which frees its heap until it wakes.
-spec fit(term()) -> ok.
fit(Work) ->
    Now = erlang:monotonic_time(millisecond),
    %% The process's own count of binaries would not do: a small body counts with the socket buffer that it is a slice of.
    erlang:external_size(Work) > ?LARGE_MESSAGE andalso put({?MODULE, large_message}, Now),
    case get(?MODULE) of
        {Since, _, _} when Now - Since < ?PERIOD ->
            ok;
        {Since, Before, Usual} ->
            IsBusy = reductions() - Before >= ?BUSY * (Now - Since),
            begin_period(Now, resize(IsBusy andalso not has_large_messages(Now), Usual));
        undefined ->
            begin_period(Now, unchanged)
    end.

begin_period(Now, Usual) ->
    put(?MODULE, {Now, reductions(), Usual}),
    ok.

%% Returns the size to go back to.
resize(true, unchanged) ->
    {min_heap_size, Usual} = process_info(self(), min_heap_size),
    process_flag(min_heap_size, max(Usual, ?LARGE));
resize(false, Usual) when is_integer(Usual) ->
    process_flag(min_heap_size, Usual),
    release(),
    unchanged;
resize(_, Usual) ->
    Usual.

has_large_messages(Now) ->
    Last = get({?MODULE, large_message}),
    Last =/= undefined andalso Now - Last < ?AFTER_LARGE_MESSAGE.

%% A queue with a backlog needs its heap, and copying that would delay its clients.
release() ->
    {total_heap_size, Words} = process_info(self(), total_heap_size),
    Words =< 16 * ?LARGE andalso erlang:garbage_collect().

reductions() -> element(2, process_info(self(), reductions)).
