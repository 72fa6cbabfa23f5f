%% Bounds the timers that a quorum queue asks for. Erlang's timers end at about 292 years. Beyond that a queue crashes on
%% every member that becomes its leader, because the value is in its log.
-module(safeguard_timers).
-export([apply/5, handle_aux/7]).

%% Timers are not replicated state, so members with and without these guards agree.
apply(Apply, Machine, Meta, Command, State) ->
    plugin_heaps:fit(Command), % A function has only one guard.
    case Apply(Machine, Meta, Command, State) of
        {Next, Reply, Effects} -> {Next, Reply, timers(Effects)};
        Result -> Result
    end.

handle_aux(Handle, Machine, RaftState, Type, Command, Aux, State) ->
    plugin_heaps:fit(Type), % Ra calls this with each tick.
    case Handle(Machine, RaftState, Type, Command, Aux, State) of
        {no_reply, NextAux, Next, Effects} -> {no_reply, NextAux, Next, timers(Effects)};
        Result -> Result
    end.

timers([Effect | Effects]) -> [timers(Effect) | timers(Effects)];
timers({timer, Name, Duration}) -> {timer, Name, delayed_exchange_time:bounded(Duration)};
timers({timer, Name, Time, {abs, true}}) when is_integer(Time) -> {timer, Name, delayed_exchange_time:deadline(Time), {abs, true}};
timers(Other) -> Other.
