%% Keeps a crash that one queue or virtual host causes from ending a process that others depend on.
-module(safeguard_supervisors).
-export([publish/6, start_link/1, child_spec/2, delete_child_for_vhost/2]).

%% Seconds for which a child pauses after too many crashes, instead of ending its supervisor.
-define(PAUSE, 5).

%% ---- At-most-once dead-lettering ----

%% It routes inside the queue's own process. The message is lost with or without this guard, but the queue survives.
publish(Publish, Msg, Reason, Exchange, Key, QName) ->
    try safeguard_unrouted:publish(fun() -> Publish(Msg, Reason, Exchange, Key, QName) end, QName, Reason)
    catch Class:Error:Stack when Class =/= throw ->
        plugin_parts:report("~ts dropped an at-most-once dead letter: ~0p",
                                      [rabbit_misc:rs(QName), message_backup_reader:cause(Error, Stack)]),
        ok
    end.

%% ---- Retained MQTT messages ----

%% Each virtual host has a store. Six crashes in 5 s would end their supervisor, and with it all MQTT connections.
start_link(_) -> supervisor2:start_link({local, rabbit_mqtt_retainer_sup}, rabbit_mqtt_retainer_sup, []).

child_spec(Spec, VHost) ->
    case Spec(VHost) of
        #{} = Child -> Child#{restart => {permanent, ?PAUSE}};
        Other -> Other
    end.

%% A node has no store for a virtual host that another node created, until an MQTT client connects. The caller is the
%% event handler that also closes MQTT connections for maintenance.
delete_child_for_vhost(Delete, VHost) -> try Delete(VHost) catch error:{badmatch, {error, not_found}} -> ok end.
