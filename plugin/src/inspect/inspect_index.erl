%% Finds a delay queue's messages by their ID, without reading them all for each request.
%%
%% The first request on a node starts a process for that queue, which reads each message of the local replica once, in the
%% order of the log. It keeps only hashes, so a caller must read the messages that it names. Nothing is stored, and
%% delivery does not depend on it.
-module(inspect_index).
-behaviour(gen_server).
-export([find/4]).
-export([init/1, handle_call/3, handle_cast/2, handle_info/2]).

%% Milliseconds: for a replica's answer, between two questions to a busy index, and without a request until it ends.
-define(TIMEOUT, 5000).
-define(POLL, 10).
-define(IDLE, 86400000).
%% Bytes that are read in a millisecond. They may come from a file system whose throughput all teams share.
-define(RATE, 32000).
%% Messages in the first read. The reader gives up on a read that gets too large.
-define(FIRST_BATCH, 16).
%% Messages with one ID. The replica's process gets a list of them.
-define(MOST, 10000).
%% Bytes for each message: hashes of its message ID and correlation ID, and its Raft index.
-define(ROW, 16).

-record(index, {queue :: amqqueue:amqqueue(),
                %% Raft indexes start again in a queue that is declared again.
                uid :: binary() | undefined,
                rows = <<>> :: binary(),
                %% Each message up to this Raft index is in `rows` or in `unread`, both in ascending order.
                listed = 0 :: non_neg_integer(),
                unread = <<>> :: binary(),
                batch = ?FIRST_BATCH :: pos_integer(),
                fetcher :: pid() | undefined,
                %% The last message that could not be read, and whether that has happened twice.
                failed = {0, false} :: {non_neg_integer(), boolean()},
                %% Whether a `read` is on its way to this process.
                is_reading = false :: boolean()}).

%% The messages that may have this ID, among at least those up to the Raft index Applied. Their places are of that index or
%% a later one. Deadline is in monotonic milliseconds. After `indexing`, the work goes on.
-spec find(amqqueue:amqqueue(), Id :: binary(), Applied :: non_neg_integer(), Deadline :: integer()) ->
          {ok, [inspect_state:place()]} | {error, indexing | too_many | unavailable | unreadable}.
find(Q, Id, Applied, Deadline) ->
    Left = Deadline - erlang:monotonic_time(millisecond),
    try Left > 0 andalso gen_server:call(process(Q), {find, Q, hash(Id), Applied}, Left) of
        false -> {error, indexing};
        indexing -> timer:sleep(?POLL), find(Q, Id, Applied, Deadline);
        {ok, Indexes} -> places(Q, Indexes, Applied);
        {error, _} = Error -> Error
    catch
        exit:{timeout, _} -> {error, indexing};
        exit:_ -> {error, unavailable}
    end.

places(_, [], _) ->
    {ok, []};
places(Q, Indexes, Applied) ->
    case ask(Q, {among, maps:from_keys(Indexes, true)}) of
        {ok, Reached, Places} when Reached >= Applied -> {ok, Places};
        {ok, _, _} -> {error, unavailable}; % the replica has restarted
        {error, _} = Error -> Error
    end.

%% Ra's name for the queue may already have the greatest length of an atom.
process(Q) ->
    Digest = crypto:hash(sha256, term_to_binary(amqqueue:get_name(Q))),
    Name = binary_to_atom(<<"inspect-index-", (binary:encode_hex(binary_part(Digest, 0, 16)))/binary>>),
    case whereis(Name) =:= undefined andalso gen_server:start({local, Name}, ?MODULE, Q, []) of
        false -> Name;
        {ok, Pid} -> Pid;
        {error, {already_started, Pid}} -> Pid
    end.

hash(Id) -> <<(erlang:phash2(inspect_message:key(Id), 1 bsl 32)):32>>.

-spec init(amqqueue:amqqueue()) -> {ok, #index{}, timeout()}.
init(Q) -> {ok, #index{queue = Q}, ?IDLE}.

-spec handle_call(term(), gen_server:from(), #index{}) -> {reply, term(), #index{}, timeout()}.
handle_call({find, Q, Hash, Applied}, _, Index0) ->
    {Answer, Index} = answer(Hash, Applied, of_replica(Q, Index0)),
    {reply, Answer, keep_reading(0, Index), ?IDLE}.

-spec handle_cast(term(), #index{}) -> {noreply, #index{}, timeout()}.
handle_cast(_, Index) -> {noreply, Index, ?IDLE}.

-spec handle_info(term(), #index{}) -> {noreply, #index{}, timeout()} | {stop, normal, #index{}}.
handle_info(read, Index0) ->
    {Bytes, Index} = read(Index0#index{is_reading = false}),
    {noreply, keep_reading(Bytes div ?RATE, Index), ?IDLE};
handle_info({'DOWN', _, process, _, _}, #index{queue = Q} = Index) ->
    case rabbit_amqqueue:exists(amqqueue:get_name(Q)) of
        true -> {noreply, Index, ?IDLE};
        false -> {stop, normal, Index}
    end;
handle_info(timeout, Index) ->
    {stop, normal, Index};
handle_info(_, Index) ->
    {noreply, Index, ?IDLE}.

of_replica(Q, #index{uid = Known, is_reading = IsReading} = Index) ->
    {Name, _} = inspect_replica:replica(Q),
    case ra_directory:uid_of(quorum_queues, Name) of
        Known -> Index;
        Uid ->
            _ = close(Index),
            _ = monitor(process, Name),
            #index{queue = Q, uid = Uid, is_reading = IsReading}
    end.

%% ---- Answering ----

answer(_, _, #index{failed = {Failed, true}} = Index) ->
    {{error, unavailable}, Index#index{failed = {Failed, false}}};
answer(_, Applied, #index{unread = <<Next:64, _/binary>>} = Index) when Next =< Applied ->
    {indexing, Index};
answer(Hash, Applied, #index{listed = Listed} = Index0) when Listed < Applied ->
    case list(Index0) of
        {ok, #index{listed = Now} = Index} when Now >= Applied -> answer(Hash, Applied, element(2, read(Index)));
        {ok, Index} -> {indexing, Index}; % the replica is behind
        {error, _} = Error -> {Error, Index0}
    end;
answer(Hash, _, Index0) ->
    Index = case length(matches(Hash, Index0)) > ?MOST orelse is_mostly_gone(Index0) of
                true -> prune(Index0);
                false -> Index0
            end,
    case matches(Hash, Index) of
        Many when length(Many) > ?MOST -> {{error, too_many}, Index};
        Indexes -> {{ok, Indexes}, Index}
    end.

matches(Hash, #index{rows = Rows}) -> matches(binary:compile_pattern(Hash), Rows, 0, 0, []).

%% The bytes can also occur across two fields, and such an occurrence can overlap a real one.
matches(_, _, _, Count, Found) when Count > ?MOST ->
    Found;
matches(Pattern, Rows, From, Count, Found) ->
    case binary:match(Rows, Pattern, [{scope, {From, byte_size(Rows) - From}}]) of
        nomatch ->
            Found;
        {At, _} when At rem ?ROW =:= 0; At rem ?ROW =:= 4 ->
            Row = At - At rem ?ROW,
            <<_:64, RaftIndex:64>> = binary_part(Rows, Row, ?ROW),
            matches(Pattern, Rows, Row + ?ROW, Count + 1, [RaftIndex | Found]);
        {At, _} ->
            matches(Pattern, Rows, At + 1, Count, Found)
    end.

is_mostly_gone(#index{queue = Q, rows = Rows}) ->
    case ask(Q, summary) of
        {ok, _, #{counts := Counts}} -> byte_size(Rows) div ?ROW > 2 * lists:sum(maps:values(Counts)) + ?MOST;
        {error, _} -> false
    end.

%% A replica that has restarted may not have applied all that it had before.
prune(#index{queue = Q, rows = Rows, listed = Listed} = Index) ->
    case ask(Q, {newer, 0}) of
        {ok, Applied, Live} when Applied >= Listed -> Index#index{rows = only(sorted(Live), Rows, <<>>)};
        _ -> Index
    end.

only(<<Live:64, Others/binary>> = All, <<_:64, RaftIndex:64, Rest/binary>> = Rows, Kept) ->
    if Live < RaftIndex -> only(Others, Rows, Kept);
       Live > RaftIndex -> only(All, Rest, Kept);
       true -> only(Others, Rest, <<Kept/binary, (binary_part(Rows, 0, ?ROW))/binary>>)
    end;
only(_, _, Kept) ->
    Kept.

%% ---- Reading ----

list(#index{queue = Q, listed = Listed, unread = Unread} = Index) ->
    maybe
        {ok, Applied, New} ?= ask(Q, {newer, Listed}),
        {ok, Index#index{listed = max(Listed, Applied), unread = iolist_to_binary([Unread, sorted(New)])}}
    end.

sorted(Indexes) ->
    Sorted = << <<RaftIndex:64>> || RaftIndex <- lists:sort([One || <<One:64>> <= Indexes]) >>,
    garbage_collect(),
    Sorted.

keep_reading(_, #index{unread = <<>>} = Index) -> close(Index);
keep_reading(_, #index{is_reading = true} = Index) -> Index;
keep_reading(0, Index) -> self() ! read, Index#index{is_reading = true};
keep_reading(Pause, Index) -> erlang:send_after(Pause, self(), read), Index#index{is_reading = true}.

%% An open file keeps its space after Ra has deleted it.
close(#index{fetcher = undefined} = Index) -> Index;
close(#index{fetcher = Fetcher} = Index) -> exit(Fetcher, kill), Index#index{fetcher = undefined}.

%% Returns the bytes read, too.
read(#index{unread = <<>>} = Index) ->
    {0, Index};
read(#index{queue = Q, rows = Rows, unread = Unread, batch = Size, fetcher = Fetcher0} = Index) ->
    {Now, Later} = split_binary(Unread, min(8 * Size, byte_size(Unread))),
    Indexes = [RaftIndex || <<RaftIndex:64>> <= Now],

    case message_backup_reader:fetch(inspect_replica:replica(Q), Indexes, Fetcher0) of
        {ok, Messages, Fetcher} when length(Messages) =:= length(Indexes) ->
            New = iolist_to_binary(lists:zipwith(fun row/2, Indexes, Messages)),
            Bytes = lists:sum(lists:map(fun delayed_exchange_message:size/1, Messages)),
            {Bytes, Index#index{rows = <<Rows/binary, New/binary>>, unread = Later, fetcher = Fetcher,
                                batch = message_backup_reader:next_size(Size, Bytes)}};
        _ when length(Indexes) > 1 ->
            {0, (close(Index))#index{batch = 1}};
        _ ->
            {0, list_again(hd(Indexes), close(Index))}
    end.

row(RaftIndex, Msg) -> [lists:map(fun hash/1, inspect_message:identifiers(Msg)), <<RaftIndex:64>>].

%% Only a message that the queue no longer holds may be skipped, so the next request lists the unread ones again.
list_again(RaftIndex, #index{failed = {Earlier, _}} = Index) ->
    Index#index{listed = RaftIndex - 1, unread = <<>>, failed = {RaftIndex, RaftIndex =:= Earlier}}.

ask(Q, Question) -> inspect_state:ask(inspect_replica:replica(Q), amqqueue:get_name(Q), Question, ?TIMEOUT).
