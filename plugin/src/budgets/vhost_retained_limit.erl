%% Bounds a virtual host's retained MQTT messages on this node. They are in no queue, so no cap or budget counts them.
%%
%% RabbitMQ keeps them in memory, and rewrites their whole DETS file every 2 s while they change. That file never shrinks,
%% so the limits are on its content: a team that clears topics can retain others. Nothing here needs the MQTT plugin to be
%% installed.
-module(vhost_retained_limit).
-export([check/3]).

%% The defaults of the virtual host's tags, as rabbitmq_ec2/settings/teams.py describes them.
-define(MESSAGES, {<<"max-retained-messages">>, 5000}).
-define(BYTES, {<<"max-retained-bytes">>, 16777216}).
%% Bytes. Adding up the store takes milliseconds, so smaller messages are only counted.
-define(SMALL, 4096).

%% A retained message over a limit closes the connection, as a publish over the budget does.
check(Msg, VHost, Protocol) when Protocol =:= mqtt310; Protocol =:= mqtt311; Protocol =:= mqtt50 ->
    case {tuple_to_list(mc:protocol_state(Msg)), mc:size(Msg)} of
        {[mqtt_msg, true | _], {_, 0}} -> ok; % clears the topic
        {[mqtt_msg, true, _Qos, Topic | _], {Metadata, Payload}} ->
            admit(VHost, ?MESSAGES, count_with(VHost, Topic)),
            Metadata + Payload > ?SMALL andalso admit(VHost, ?BYTES, Metadata + Payload + bytes_without(VHost, Topic));
        _ -> ok
    end;
check(_, _, _) -> ok.

%% Wills have as much room again, because nobody would learn of their refusal.
admit(VHost, {Tag, Default}, Needed) ->
    Limit = hd(vhost_budget:tags(Tag, rabbit_vhost:lookup(VHost)) ++ [Default]),
    Needed =< Limit orelse (Needed =< 2 * Limit andalso vhost_budget:is_will()) orelse refuse(VHost, Tag, Limit).

%% 0 if the topic has one already. The table's size is undefined before the first retained message, and with a store
%% other than DETS. Publishers do not wait for the store, so many of them could get far ahead of its count.
count_with(VHost, Topic) ->
    Waiting = lists:sum([Length || Pid <- stores(VHost), {_, Length} <- [process_info(Pid, message_queue_len)]]),
    Count = dets:info(table(VHost), size),
    case is_integer(Count) andalso not dets:member(table(VHost), Topic) of true -> Count + Waiting + 1; false -> 0 end.

%% Waits for the store first. Its rows are {retained_message, Topic, Message}.
bytes_without(VHost, Topic) ->
    [sys:statistics(Pid, get, 30000) || Pid <- stores(VHost)],
    Add = fun(Row, Sum) when element(2, Row) =:= Topic -> Sum; (Row, Sum) -> Sum + erlang:external_size(Row) end,
    case dets:info(table(VHost), size) of undefined -> 0; _ -> dets:foldl(Add, 0, table(VHost)) end.

%% The child's ID is the virtual host's name. Before 4.3.9 it is an atom.
stores(VHost) ->
    [Pid || {Id, Pid, _, _} <- supervisor:which_children(rabbit_mqtt_retainer_sup),
            is_pid(Pid), Id =:= VHost orelse (is_atom(Id) andalso atom_to_binary(Id, latin1) =:= VHost)].

%% As vhost_name_to_table_name/1 in rabbit_mqtt_util.erl.
table(VHost) ->
    <<Hash:128>> = erlang:md5(VHost),
    list_to_atom(lists:flatten(io_lib:format("rabbit_mqtt_retained_~36.16.0b", [Hash]))).

refuse(VHost, Tag, Limit) ->
    logger:warning("Refusing a retained MQTT message in virtual host '~ts': it exceeds ~ts (~b)",
                   [VHost, string:replace(Tag, "-", "_", all), Limit]),
    exit({shutdown, {retained_limit, VHost}}).
