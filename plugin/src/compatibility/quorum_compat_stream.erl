%% Keeps a stream near the lower of its own `x-max-length-bytes` and the cluster's cap.
%%
%% On a stream a policy overrides that argument, so a lower one needs an exemption (quorum_compat_overflow). And retention
%% deletes only whole segments, of 500 MB by default. An operator policy cannot set their size, and no policy changes it
%% once the stream exists. So a guard fits it when the stream is created (safeguard_values).
-module(quorum_compat_stream).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([check/1, bytes/1, own_limit/1, fitted/2, adopt/2, fit_segments/1, remove_temporary/1, segment/2]).
-calls([{osiris_log, directory, 1}]).

-define(LIMIT, <<"max-length-bytes">>).
-define(TEMPORARY, "stream-segment:").
%% Bytes: RabbitMQ's default, and the least that is chosen here. Each segment is two files on EFS.
-define(DEFAULT_SEGMENT, 500_000_000).
-define(MIN_SEGMENT, 100_000).
-define(TIMEOUT, 5000).

%% The stream's own limit, in a list of at most one. As in stock RabbitMQ, a regular policy replaces the argument.
own_limit(Q) ->
    [Bytes || rabbit_policy:get(?LIMIT, amqqueue:set_operator_policy(Q, undefined)) =:= undefined,
              {<<"x-max-length-bytes">>, _, Bytes} <- amqqueue:get_arguments(Q), is_integer(Bytes), Bytes >= 0].

%% Refuses a new stream that would delete what it asked to keep. AMQP cuts a reply at 255 bytes, so the name comes last.
-spec check(amqqueue:amqqueue()) -> ok | {protocol_error, precondition_failed, string(), list()}.
check(Q) ->
    case amqqueue:get_type(Q) =:= rabbit_stream_queue andalso quorum_compat_overflow:cap(Q) of
        {Policy, Cap} when is_integer(Cap) -> check(asked(Q), Policy, Cap, Q);
        _ -> ok
    end.

check({Source, Asked}, Policy, Cap, Q) when Asked > Cap ->
    {protocol_error, precondition_failed, "~ts asks for ~b bytes, but a stream may keep ~b; ask for less, or raise ~ts: ~ts",
     [Source, Asked, Cap, setting(Policy), rabbit_misc:rs(amqqueue:get_name(Q))]};
%% An administrator's operator policy has given the stream its size.
check(none, <<"streams">>, Cap, Q) ->
    case rabbit_queue_type_util:args_policy_lookup(<<"max-age">>, fun(Policy, _Argument) -> Policy end, Q) of
        undefined -> ok;
        _ ->
            {protocol_error, precondition_failed,
             "a stream with a maximum age needs a size too, as it may keep only ~b bytes; set max-length-bytes in ~ts, "
             "or x-max-length-bytes: ~ts", [Cap, own_policy(Q), rabbit_misc:rs(amqqueue:get_name(Q))]}
    end;
check(_, _, _, _) ->
    ok.

own_policy(Q) ->
    case rabbit_policy:name(Q) of
        <<Name/binary>> -> <<"policy ", Name/binary>>;
        _ -> <<"a policy for it">>
    end.

asked(Q) ->
    case {own_limit(Q), rabbit_policy:get(?LIMIT, amqqueue:set_operator_policy(Q, undefined))} of
        {[Bytes], _} -> {<<"x-max-length-bytes">>, Bytes};
        {[], Bytes} when is_integer(Bytes) -> {<<"max-length-bytes in policy ", (rabbit_policy:name(Q))/binary>>, Bytes};
        _ -> none
    end.

setting(<<"streams">>) -> <<"queues.max_stream_bytes and queues.max_length_bytes">>;
setting(Policy) -> <<"max-length-bytes in operator policy ", Policy/binary>>.

%% The size to use for a stream that asks for segments of this size.
segment(Asked, Limit) when Asked =< Limit div 2 -> Asked;
segment(Asked, Limit) -> min(Asked, max(Limit div 4, ?MIN_SEGMENT)).

%% As segment/2, for values that may be undefined.
fitted(Asked, Limit) ->
    case is_integer(Limit) andalso plugin_parts:runs(?MODULE) of
        true when is_integer(Asked) -> segment(Asked, Limit);
        true when Asked =:= undefined -> segment(?DEFAULT_SEGMENT, Limit);
        _ -> Asked
    end.

%% Release 0.4 set the size through temporary policies. Deletes those in Seen, and returns the others.
remove_temporary(Seen) ->
    Found = temporary(rabbit_policy:list()),
    [rabbit_policy:delete(VHost, Name, ?INTERNAL_USER) || {VHost, Name} = Key <- Found, lists:member(Key, Seen)],
    Found -- Seen.

temporary(Policies) ->
    [{proplists:get_value(vhost, P), Name} || P <- Policies, <<?TEMPORARY, _/binary>> = Name <- [proplists:get_value(name, P)]].

%% Whether the limit may be enforced. Earlier releases let a stream outgrow it, and consumers may rely on what it holds.
%% Such a stream stays as it is until it fits, or until an administrator creates its exemption.
adopt(Q, IsExempt) ->
    is_map_key(limited, amqqueue:get_options(Q)) orelse
        (is_pid(amqqueue:get_pid(Q)) andalso (IsExempt orelse is_new(Q) orelse fits(Q)) andalso mark(Q)).

mark(Q) ->
    Mark = fun(Old) -> amqqueue:set_options(Old, (amqqueue:get_options(Old))#{limited => true}) end,
    rabbit_amqqueue:update(amqqueue:get_name(Q), Mark) =/= not_found.

%% Whether the stream was created since this node started. Its ID ends with its creation time
%% (stream_name/1, rabbit_stream_queue.erl).
is_new(Q) ->
    Created = binary_to_integer(lists:last(string:split(iolist_to_binary(id(Q)), "_", trailing))),
    Created > erlang:system_info(start_time) + erlang:time_offset().

fits(Q) ->
    Bytes = bytes(Q),
    is_integer(Bytes) andalso lists:all(fun(Limit) -> Bytes =< Limit end, own_limit(Q) ++ [L || {_, L} <- sizes(Q)]).

%% The size of the leader's segments, which is what retention counts. Null if it has none yet.
-spec bytes(amqqueue:amqqueue()) -> non_neg_integer() | null.
bytes(Q) ->
    Ask = fun(M, F, Args) -> erpc:call(amqqueue:qnode(Q), M, F, Args, ?TIMEOUT) end,
    case Ask(filelib, wildcard, [filename:join(Ask(osiris_log, directory, [id(Q)]), "*.segment")]) of
        [] -> null;
        Segments -> lists:sum(Ask(lists, map, [fun filelib:file_size/1, Segments]))
    end.

%% Resizes the segments of a stream whose limit has changed a lot. Members read the size when they start. Some libraries'
%% consumers do not survive that, so a stream that has any gets the size with its next leader change.
fit_segments(Q) ->
    Current = maps:get(max_segment_size_bytes, amqqueue:get_type_state(Q), ?DEFAULT_SEGMENT),
    [resize(Q, Size) || {Asked, Limit} <- sizes(Q), Size <- [segment(Asked, Limit)],
                        (Size < Current andalso Current > Limit div 2) orelse (Size > Current andalso Current < Limit div 100),
                        rabbit_queue_type:get_nodes(Q) -- rabbit_nodes:list_serving() =:= []].

%% rabbit_stream_coordinator:update_config/2 leaves this key out. The restart copies it to the stream's record.
resize(Q, Size) ->
    {ok, ok, _} = rabbit_stream_coordinator:process_command({update_config, id(Q), #{max_segment_size_bytes => Size}}),
    maybe
        false ?= may_have_consumers(amqqueue:get_name(Q)),
        logger:notice("Restarting ~ts with segments of ~b bytes", [rabbit_misc:rs(amqqueue:get_name(Q)), Size]),
        {ok, _} = rabbit_stream_coordinator:restart_stream(Q, #{preferred_leader_node => amqqueue:qnode(Q)})
    end.

%% Every protocol lists a consumer on the client's node.
may_have_consumers(QName) ->
    Match = [{'$1', [{'=:=', {element, 1, {element, 1, '$1'}}, {const, QName}}], [true]}],
    lists:usort(erpc:multicall([node() | nodes()], ets, select_count, [consumer_created, Match], ?TIMEOUT)) =/= [{ok, 0}].

%% The segment size and the limit that RabbitMQ would use, unless there is no limit.
sizes(Q) ->
    #{retention := Retention} = Conf = rabbit_stream_queue:update_stream_conf(Q, #{}),
    [{Asked, Limit} || {max_bytes, Limit} <- Retention, is_integer(Limit),
                       Asked <- [maps:get(max_segment_size_bytes, Conf, ?DEFAULT_SEGMENT)], is_integer(Asked)].

id(Q) -> map_get(name, amqqueue:get_type_state(Q)).
