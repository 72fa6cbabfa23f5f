%% Records who did what, as one line of the audit trail. It never fails or blocks its caller.
-module(plugin_audit).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([record/4]).

%% For an HTTP request, the authenticated user and Cowboy's request. It may be passed on to another process.
-type actor() :: {#user{}, Req :: map()}.
-type details() :: #{count => non_neg_integer(), atom() => binary() | atom() | integer()}.
-export_type([actor/0]).

%% Action is a verb, such as purge, delete, replay, cancel, restore or read. Details must hold no body and no secret.
-spec record(atom(), actor(), #resource{}, details()) -> ok.
record(Action, Actor, Object, Details) ->
    try
        {#user{username = Name}, #{peer := {Address, _}}} = Actor,
        #resource{virtual_host = VHost, kind = Kind, name = ObjectName} = Object,
        Fields = Details#{action => Action, user => Name, address => list_to_binary(inet:ntoa(Address)), vhost => VHost,
                          Kind => ObjectName},
        logger:notice("Audit: ~ts", [json:encode(message_backup_text:escape(Fields))])
    catch Class:_ ->
        plugin_parts:report("cannot record the action ~0p in the audit trail: ~0p", [Action, Class])
    end,
    ok.
