%% Counts a publisher's messages from when it sends them to a quorum queue until that has answered (safeguard_flow).
%% A refused message is never sent, so it does not count.
-module(safeguard_flow_queues).
-include_lib("rabbit_common/include/resource.hrl").
-export([deliver0/5, handle_event/4]).

%% Keys of the process dictionary. COUNTED has, by queue, the sequence numbers of the commands that count.
-define(SUM, flow_queues_sum).
-define(COUNTED, flow_queues_counted).

-spec deliver0(fun(), rabbit_amqqueue:name(), term(), mc:state(), tuple()) -> tuple().
deliver0(Deliver, #resource{virtual_host = Team} = QName, Correlation, Msg, Client) ->
    {Properties, Body} = mc:size(Msg),
    Size = Properties + Body,

    case Deliver(QName, Correlation, Msg, safeguard_flow_window:fit(QName, Correlation, Size, Client)) of
        {ok, Next, _} = Result ->
            safeguard_flow_pace:sent(QName, Client, Next),
            count(QName, safeguard_flow:portion(?SUM, Team, Size), Client, Next),
            Result;
        Refusal ->
            Refusal
    end.

count(#resource{virtual_host = Team} = QName, Bytes, Before, After) ->
    maybe
        true ?= Bytes > 0,
        {ok, Seq} ?= safeguard_client_state:sent_between(Before, After),
        put(?COUNTED, maps:update_with(QName, fun(Seqs) -> [Seq | Seqs] end, [Seq], counted())),
        vhost_growth:note(QName, Bytes),

        IsFeeder = safeguard_flow:is_feeder_and_publisher(),
        safeguard_flow_turns:enqueued(Team, {QName, Seq}, Bytes, IsFeeder),
        true ?= IsFeeder andalso not credit_flow:blocked(),
        safeguard_flow:take_turn(Team, self(), Bytes)
    end.

%% After a change of leader, the client sends its commands again under new numbers. Those do not count again.
-spec handle_event(fun(), rabbit_amqqueue:name(), term(), tuple()) -> tuple().
handle_event(Handle, QName, Event, Client) ->
    case Handle(QName, Event, Client) of
        {ok, Next, Actions} ->
            uncount(QName, Next),
            {ok, safeguard_flow_window:narrow_if_idle(QName, Next), Actions};
        {eol, _} = Deleted ->
            uncount(QName, deleted),
            safeguard_flow_window:give_up(QName),
            Deleted;
        Other ->
            Other
    end.

uncount(QName, Client) ->
    safeguard_flow_pace:answered(QName, Client),

    maybe
        {Seqs, Others} ?= maps:take(QName, counted()),
        {Open, Answered} = lists:partition(fun(Seq) -> Client =/= deleted andalso safeguard_client_state:is_pending(Seq, Client) end, Seqs),
        put(?COUNTED, case Open of [] -> Others; _ -> Others#{QName => Open} end),
        safeguard_flow_turns:answered([{QName, Seq} || Seq <- Answered])
    end.

counted() -> case get(?COUNTED) of undefined -> #{}; ByQueue -> ByQueue end.
