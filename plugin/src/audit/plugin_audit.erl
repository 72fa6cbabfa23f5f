%% Records who did what, as one line of the audit trail. It never fails its caller, and never waits for the disk.
-module(plugin_audit).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([record/4, add/5, contained/1]).

%% For an HTTP request, the authenticated user and Cowboy's request. It may be passed on to another process.
-type actor() :: {#user{}, Req :: map()} | audit_actor:actor().
%% An object without a virtual host or a name has `none` there.
-type object() :: #resource{} | {Kind :: atom(), VHost :: binary() | none, Name :: binary() | none}.
-type details() :: #{atom() => binary() | atom() | integer()}.
-export_type([actor/0, object/0, details/0]).

%% Action is a verb, such as purge, delete, replay, cancel, restore or read. The detail `count` is a number of messages.
%% Details must hold no body and no secret.
-spec record(atom(), actor(), object(), details()) -> ok.
record(Action, Actor, Object, Details) -> contained(fun() -> audit_log:write(entry(Action, Actor, Object, Details)) end).

%% For an action that takes many requests. The counts of a few seconds share one line.
-spec add(atom(), actor(), object(), details(), non_neg_integer()) -> ok.
add(Action, Actor, Object, Details, Count) -> contained(fun() -> audit_log:add(entry(Action, Actor, Object, Details), Count) end).

%% Runs work for the audit trail. A failure shows in the status, without its values, which may be secret.
-spec contained(fun(() -> term())) -> ok.
contained(Work) ->
    try Work() of
        _ -> ok
    catch _:_:Stack ->
        plugin_parts:report("an action is missing from the audit trail: failed in ~0p", [[{M, F} || {M, F, _, _} <- Stack]]),
        ok
    end.

entry(Action, {#user{} = User, Req}, Object, Details) ->
    entry(Action, audit_actor:of_request(User, Req), Object, Details);
entry(Action, Actor, #resource{kind = Kind, virtual_host = VHost, name = Name}, Details) ->
    entry(Action, Actor, {Kind, VHost, Name}, Details);
entry(Action, Actor, {Kind, VHost, Name}, Details) ->
    Fields = maps:merge(Details, Actor#{action => Action, kind => Kind, vhost => VHost, name => Name}),
    #{Key => Value || Key := Value <- Fields, Value =/= none}.
