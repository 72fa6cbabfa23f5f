%% Notes the client of each request to RabbitMQ's HTTP API, which has a process of its own, and records the API's `get`.
-module(audit_http).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbitmq_management_agent/include/rabbit_mgmt_records.hrl").
-export([is_authorized/9, maybe_return/4]).

-spec is_authorized(fun(), map(), #context{}, term(), term(), term(), term(), term(), term()) -> term().
is_authorized(IsAuthorized, Req, Context, Login, Password, Refusal, Check, Settings, Replies) ->
    case IsAuthorized(Req, Context, Login, Password, Refusal, Check, Settings, Replies) of
        {true, _, #context{user = #user{} = User}} = Result ->
            plugin_audit:contained(fun() -> note(User, Req) end),
            Result;
        Result ->
            Result
    end.

note(User, Req) ->
    audit_actor:set(audit_actor:of_request(User, Req)),
    put(?MODULE, cowboy_req:bindings(Req)).

%% RabbitMQ calls this with the messages that it has taken, before it answers.
-spec maybe_return(fun(), list(), pid(), atom()) -> term().
maybe_return(Return, Messages, Channel, Mode) ->
    plugin_audit:contained(fun() -> record(get(?MODULE), length(Messages), Mode) end),
    Return(Messages, Channel, Mode).

record(#{vhost := VHost, queue := Name}, Count, Mode) when Count > 0 ->
    plugin_audit:record(read, audit_actor:current(), rabbit_misc:r(VHost, queue, Name), #{count => Count, ackmode => Mode});
record(_, _, _) ->
    ok.
