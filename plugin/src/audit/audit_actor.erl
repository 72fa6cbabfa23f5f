%% Finds the client for which the calling process works. RabbitMQ's events name no address, and a purge names no user.
-module(audit_actor).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([of_request/2, current/0, acting_as/1, set/1]).

%% Milliseconds to wait for the node that has forwarded a request, and is itself waiting for the answer.
-define(ASKING, 1000).

-type actor() :: #{user := binary() | unknown, address := binary() | unknown, via := atom()}.
-export_type([actor/0]).

-spec of_request(#user{}, map()) -> actor().
of_request(#user{username = Name}, #{peer := {Peer, _}, headers := Headers}) ->
    #{user => Name, address => list_to_binary(inet:ntoa(client(Peer, Headers))), via => http}.

%% Only the load balancer reaches the API from outside the cluster. It appends the client's address to whatever that sent.
%% https://docs.aws.amazon.com/elasticloadbalancing/latest/application/x-forwarded-headers.html
client({127, _, _, _} = Peer, _) ->
    Peer;
client({0, 0, 0, 0, 0, 16#ffff, _, _} = Peer, Headers) ->
    client(inet:ipv4_mapped_ipv6_address(Peer), Headers);
client(Peer, #{~"x-forwarded-for" := Addresses}) ->
    Last = lists:last(binary:split(Addresses, [~",", ~" "], [global])),
    case inet:parse_strict_address(binary_to_list(Last)) of
        {ok, Address} -> Address;
        {error, _} -> Peer
    end;
client(Peer, _) ->
    Peer.

%% For a process that serves a request, or a part of one. `none` ends that.
-spec set(actor() | none) -> term().
set(Actor) -> put(?MODULE, Actor).

%% `none` if the broker acts by itself.
-spec current() -> actor() | none.
current() ->
    case get(?MODULE) of
        #{} = Actor -> Actor;
        _ -> of_process(infos(channel_created, self()), infos(connection_created, self()), logger:get_process_metadata())
    end.

%% Takes the user that RabbitMQ names for an action. The broker also does its own work under its internal name in a client's
%% process, but the command line tools use that name for an import and for a forced deletion.
-spec acting_as(binary() | unknown) -> actor() | none.
acting_as(User) ->
    case {current(), User} of
        {#{via := cli} = Actor, _} -> Actor;
        {#{user := User} = Actor, _} -> Actor;
        {_, ?INTERNAL_USER} -> none;
        {none, _} -> #{user => User, address => unknown, via => unknown};
        {Actor, _} -> Actor
    end.

of_process(#{user := User, connection := Connection}, _, _) -> of_connection((infos(connection_created, Connection))#{user => User});
of_process(_, #{user := _} = Connection, _) -> of_connection(Connection);
of_process(_, _, #{user := User, connection := Name, amqp_container := _}) -> of_connection(#{user => User, name => Name});
of_process(_, _, _) -> of_parent(process_info(self(), parent)).

infos(Table, Pid) ->
    case ets:whereis(Table) =/= undefined andalso ets:lookup(Table, Pid) of
        [{_, Infos}] -> maps:from_list(Infos);
        _ -> #{}
    end.

of_connection(#{user := User} = Infos) ->
    #{user => User, address => address(maps:get(name, Infos, <<>>)), via => protocol(maps:get(protocol, Infos, amqp))}.

%% A connection's name is `ADDRESS:PORT -> ADDRESS:PORT`, unless it comes from within the broker, as a shovel's does.
address(Name) ->
    case re:run(Name, "^\\[?([0-9A-Fa-f:.]+)\\]?:[0-9]+ -> ", [{capture, all_but_first, binary}]) of
        {match, [Address]} -> Address;
        nomatch -> unknown
    end.

protocol({Name, _}) when Name =:= 'MQTT'; Name =:= 'Web MQTT' -> mqtt;
protocol({Name, _}) when Name =:= 'STOMP'; Name =:= 'Web STOMP' -> stomp;
protocol(~"stream") -> stream;
protocol(_) -> amqp.

%% The command line tools are Erlang nodes. Another broker forwards an HTTP request that names this node.
of_parent({parent, Parent}) when is_pid(Parent), node(Parent) =/= node() ->
    case binary:split(atom_to_binary(node(Parent)), ~"@") of
        [<<"rabbitmqcli-", _/binary>>, Host] -> #{user => ~"rmq-cli", address => Host, via => cli};
        _ -> of_forwarded(Parent)
    end;
of_parent(_) ->
    none.

of_forwarded(Parent) ->
    case rpc:call(node(Parent), erlang, process_info, [Parent, {dictionary, ?MODULE}], ?ASKING) of
        {_, #{user := _} = Actor} -> Actor;
        _ -> none
    end.
