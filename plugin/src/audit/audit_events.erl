%% Records RabbitMQ's own events for deletions and for changes to users, permissions, policies and parameters.
%%
%% It reads them in the process that sends them. A handler would not learn the address, and would wait behind all other events.
-module(audit_events).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([notify/4, muted/1]).

%% Each event's action and kind of object.
-define(EVENTS,
        #{queue_deleted => {delete, queue}, exchange_deleted => {delete, exchange}, binding_deleted => {delete, binding},
          vhost_created => {create, vhost}, vhost_deleted => {delete, vhost},
          user_created => {create, user}, user_deleted => {delete, user}, user_tags_set => {update, user},
          user_password_changed => {update, user}, user_password_cleared => {update, user},
          user_limits_set => {set, user_limits}, user_limits_cleared => {delete, user_limits},
          permission_created => {set, permission}, permission_deleted => {delete, permission},
          topic_permission_created => {set, topic_permission}, topic_permission_deleted => {delete, topic_permission},
          policy_set => {set, policy}, policy_cleared => {delete, policy}, operator_policy_cleared => {delete, operator_policy},
          parameter_set => {set, parameter}, parameter_cleared => {delete, parameter}}).
%% Components that only hold the progress of a restore, a migration or a deletion, or that have events of their own.
-define(NO_PARAMETERS, #{global => true, ~"exchange-delete-in-progress" => true, ~"operator_policy" => true}).

-spec notify(fun(), atom(), term(), term()) -> term().
notify(Notify, Type, Properties, Reference) ->
    case is_map_key(Type, ?EVENTS) andalso get(?MODULE) =/= muted of
        true -> plugin_audit:contained(fun() -> record(Type, maps:from_list(rabbit_data_coercion:to_proplist(Properties))) end);
        false -> ok
    end,
    Notify(Type, Properties, Reference).

%% Runs an action whose caller records it.
-spec muted(fun(() -> Result)) -> Result.
muted(Action) ->
    Before = put(?MODULE, muted),
    try Action() after put(?MODULE, Before) end.

%% Both kinds of policy send `policy_set`. Only an operator policy sends a parameter's event before it.
record(parameter_set, #{component := ~"operator_policy", vhost := VHost, name := Name}) ->
    put({?MODULE, operator_policy}, {VHost, Name});
record(policy_set, #{vhost := VHost, name := Name} = Event) ->
    case erase({?MODULE, operator_policy}) of
        {VHost, Name} -> record(policy_set, {set, operator_policy}, Event);
        _ -> record(policy_set, {set, policy}, Event)
    end;
record(Type, Event) ->
    record(Type, map_get(Type, ?EVENTS), Event).

record(Type, {Action, Kind}, Event) ->
    maybe
        #{} = Actor ?= actor(Kind, maps:get(user_who_performed_action, Event, unknown)),
        {Object, Details} ?= described(Kind, Event),
        plugin_audit:record(Action, Actor, Object, maps:merge(Details, changed(Type)))
    end.

%% A classic queue sends the event itself, also when it expires or its owner leaves. audit_queues has recorded the rest,
%% except for a crashed queue and for the stream protocol.
actor(queue, User) ->
    case audit_actor:acting_as(User) of
        #{via := unknown} -> none;
        Actor -> Actor
    end;
actor(_, User) ->
    audit_actor:acting_as(User).

changed(user_tags_set) -> #{changed => ~"tags"};
changed(Type) when Type =:= user_password_changed; Type =:= user_password_cleared -> #{changed => ~"password"};
changed(_) -> #{}.

%% Only the fields that are named here reach the trail.
described(Kind, #{name := #resource{} = Resource}) when Kind =:= queue; Kind =:= exchange ->
    {Resource, #{}};
described(binding, #{vhost := VHost, source_name := Source, destination_kind := Kind, destination_name := Name, routing_key := Key}) ->
    case rabbit_exchange:exists(rabbit_misc:r(VHost, exchange, Source)) andalso is_lasting(rabbit_misc:r(VHost, Kind, Name)) of
        true -> {{binding, VHost, Name}, #{source => Source, routing_key => Key}};
        false -> routine
    end;
described(vhost, #{name := Name}) ->
    {{vhost, Name, Name}, #{}};
described(user, #{name := Name} = Event) ->
    {{user, none, Name}, #{tags => audit_users:tags(Tags) || tags := Tags <- Event}};
described(user_limits, #{username := Name}) ->
    {{user_limits, none, Name}, #{}};
described(Kind, #{user := Name, vhost := VHost} = Event) when Kind =:= permission; Kind =:= topic_permission ->
    {{Kind, VHost, Name}, maps:with([exchange, configure, write, read], Event)};
described(Kind, #{vhost := VHost, name := Name} = Event) when Kind =:= policy; Kind =:= operator_policy ->
    Rule = #{Key => as_text(Value) || Key := Value <- maps:with([pattern, priority, definition], Event)},
    {{Kind, VHost, Name}, maps:merge(Rule, #{apply_to => as_text(Value) || 'apply-to' := Value <- Event})};
described(parameter, #{component := Component}) when is_map_key(Component, ?NO_PARAMETERS) ->
    routine;
described(parameter, #{component := Component, vhost := VHost, name := Name}) ->
    {{parameter, VHost, Name}, #{component => Component}}. % the value of a shovel or an upstream has passwords

as_text(Value) when is_binary(Value); is_integer(Value) -> Value;
as_text(Definition) -> iolist_to_binary(rabbit_json:encode(message_backup_text:escape(Definition))).

%% A binding also ends with its source or its destination, which has a line of its own.
is_lasting(#resource{kind = exchange} = Name) ->
    rabbit_exchange:exists(Name);
is_lasting(Name) ->
    case rabbit_amqqueue:lookup(Name) of
        {ok, Q} -> not audit_queues:is_temporary(Q);
        _ -> false
    end.
