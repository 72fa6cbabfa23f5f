%% Keeps another broker's shovel that reads with AMQP 1.0 from dead-lettering messages here while its destination is full.
%%
%% Such a shovel returns a refused message as failed, and before RabbitMQ 4.3.7 rejects it. Both are treated as a release.
%% It is known by a property of its connection that no other part of RabbitMQ sets (connect/9, rabbit_amqp10_shovel.erl).
-module(safeguard_remote_amqp10_shovels).
-include_lib("amqp10_common/include/amqp10_framing.hrl").
-export([handle_frame/3]).

-internals([{state, cfg}, {cfg, reader_pid}]).

-spec handle_frame(fun(), term(), tuple()) -> term().
handle_frame(Handle, #'v1_0.disposition'{state = Outcome} = Frame, Session)
  when is_record(Outcome, 'v1_0.modified'); is_record(Outcome, 'v1_0.rejected') ->
    case follows_refusal(Outcome, shovel_version(Session)) of
        true -> Handle(Frame#'v1_0.disposition'{state = #'v1_0.released'{}}, Session);
        false -> Handle(Frame, Session)
    end;
handle_frame(Handle, Frame, Session) ->
    Handle(Frame, Session).

%% safeguard_shovels returns as failed only what should count, and shows that by leaving `undeliverable_here` out.
%% Later shovels reject only a message that they can never deliver.
follows_refusal(_, none) -> false;
follows_refusal(#'v1_0.modified'{delivery_failed = true, undeliverable_here = false}, _) -> true;
follows_refusal(#'v1_0.rejected'{}, Version) -> Version < [4, 3, 7];
follows_refusal(_, _) -> false.

%% `none` for any other client.
shovel_version(Session) ->
    maybe
        undefined ?= get(?MODULE),
        Connection = field(cfg, reader_pid, field(state, cfg, Session)),
        Properties = proplists:get_value(client_properties, ets:lookup_element(connection_created, Connection, 2, []), []),
        Version = version([rabbit_misc:table_lookup(Properties, Key) || Key <- [<<"ignore-maintenance">>, <<"platform">>, <<"version">>]]),
        put(?MODULE, Version),
        Version
    end.

version([{bool, true}, {longstr, <<"Erlang/OTP ", _/binary>>}, {longstr, Text}]) ->
    case re:run(Text, "^([0-9]{1,4})\\.([0-9]{1,4})\\.([0-9]{1,4})", [{capture, all_but_first, binary}]) of
        {match, Numbers} -> lists:map(fun binary_to_integer/1, Numbers);
        nomatch -> none
    end;
version(_) ->
    none.

field(Record, Name, Value) -> element(safeguard_code:internal(rabbit_amqp_session, {Record, Name}), Value).
