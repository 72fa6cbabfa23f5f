%% Gives a channel or replica a larger heap while it is busy, so that it collects garbage less often.
%%
%% As a fixed setting, that heap would cost most of a MiB for every channel and queue. The node's CPU bounds how many
%% processes are busy at once, at about 60 for each core, and each keeps the heap for some seconds longer.
-module(plugin_heaps).
-export([fit/0, fit/1]).

%% Words. Four times as many are slower, because they no longer fit the CPU's cache.
-define(LARGE, 32768).
%% Reductions per millisecond from which a process is busy, and the milliseconds over which they are counted.
-define(BUSY, 500).
-define(PERIOD, 1000).
%% Words of binaries, 32 MiB. Ra lets every replica have 23 MiB between two collections. With twice this limit, a
%% replica has the large heap for much of a flood of 1 MiB messages.
-define(MANY_BINARIES, (4 bsl 20)).
%% Bytes. The few hundred messages between two collections of a large heap then stay below MANY_BINARIES.
-define(LARGE_MESSAGE, 65536).

%% Call it in a replica, for each piece of work. An idle leader or follower gets here with its tick.
-spec fit() -> ok.
fit() -> follow(replica).

%% Call it in a channel, for each message. An idle channel hibernates, which frees its heap until it wakes.
-spec fit(mc:state()) -> ok.
fit(Msg) -> follow(Msg).

follow(Work) ->
    Now = erlang:monotonic_time(millisecond),
    case get(?MODULE) of
        {Since, _, _} when Now - Since < ?PERIOD ->
            ok;
        {Since, Before, Usual} ->
            IsBusy = reductions() - Before >= ?BUSY * (Now - Since),
            begin_period(Now, resize(IsBusy andalso not has_large_messages(Work), Usual));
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

%% Message bodies are freed only by a collection, so fewer collections would raise the peak of a flood of large ones.
has_large_messages(replica) ->
    {garbage_collection_info, Info} = process_info(self(), garbage_collection_info),
    %% Erlang may change these keys in any release.
    lists:any(fun(Key) -> proplists:get_value(Key, Info, 0) > ?MANY_BINARIES end,
              [bin_vheap_block_size, bin_old_vheap_block_size]);
%% A channel's binaries say nothing: a small body is a slice of a socket's buffer, and counts with that buffer's size.
has_large_messages(Sample) ->
    erlang:external_size(Sample) > ?LARGE_MESSAGE.

%% A queue with a backlog needs its heap, and copying that would delay its clients.
release() ->
    {total_heap_size, Words} = process_info(self(), total_heap_size),
    Words =< 16 * ?LARGE andalso erlang:garbage_collect().

reductions() -> element(2, process_info(self(), reductions)).
