%% Tells an AMQP 0-9-1 publisher without confirms that no queue has taken its message (safeguard_refusals).
-module(safeguard_channel_refusals).
-export([deliver_to_queues/4, handle_cast/3]).

-internals([{process_routing_mandatory, 5}, {handle_exception, 2}, {ch, cfg}, {conf, state}, {conf, virtual_host}]).

-type channel() :: tuple().

-spec deliver_to_queues(fun(), rabbit_exchange:name(), tuple(), channel()) -> channel().
deliver_to_queues(Deliver, XName, {_, #{mandatory := IsMandatory} = Options, _} = Delivery, Channel)
  when not is_map_key(correlation, Options) ->
    safeguard_refusals:tell_by(case IsMandatory of true -> return; false -> close end),
    tell(Deliver(XName, Delivery, Channel));
deliver_to_queues(Deliver, XName, Delivery, Channel) ->
    Deliver(XName, Delivery, Channel).

%% A classic queue's refusal. The channel is the second element of every answer that lets it go on.
-spec handle_cast(fun(), term(), channel()) -> tuple().
handle_cast(Handle, {queue_event, _, {safeguard_refusals, _, _}} = Event, Channel) ->
    case Handle(Event, Channel) of
        Answer when element(1, Answer) =:= noreply -> setelement(2, Answer, tell(element(2, Answer)));
        Stop -> Stop
    end;
handle_cast(Handle, Request, Channel) ->
    Handle(Request, Channel).

tell(Channel) ->
    case safeguard_refusals:take_verdict() of
        undefined -> Channel;
        Verdict -> tell(Verdict, setting(state, Channel), Channel)
    end.

%% No frame may follow the first channel.close.
tell(_, closing, Channel) ->
    Channel;
tell({return, Msg}, _, Channel) ->
    XName = rabbit_misc:r(setting(virtual_host, Channel), exchange, mc:exchange(Msg)),
    ok = (internal({process_routing_mandatory, 5}))(true, [], Msg, XName, Channel),
    Channel;
tell({close, Text}, _, Channel) ->
    Error = rabbit_misc:amqp_error(precondition_failed, "~ts", [Text], 'basic.publish'),
    {noreply, Closing} = (internal({handle_exception, 2}))(Error, Channel),
    Closing.

setting(Field, Channel) -> element(internal({conf, Field}), element(internal({ch, cfg}), Channel)).

internal(Name) -> safeguard_code:internal(rabbit_channel, Name).
