%% Records an update of a user that has a password's hash. RabbitMQ sends no event for it, even if it adds the tag
%% `administrator`.
%%
%% The guards are on its two callers, because Khepri extracts functions from the file of rabbit_auth_backend_internal.
-module(audit_users).
-export([put_user/4, do_concurrent_for_all/3, tags/1]).

-spec put_user(fun(), map(), term(), binary()) -> term().
put_user(Put, User, Version, ActingUser) -> compared(User, fun() -> Put(User, Version, ActingUser) end).

%% An import hands all its objects to a pool of processes, which would not know the client.
-spec do_concurrent_for_all(fun(), list(), fun()) -> term().
do_concurrent_for_all(ForAll, Objects, Import) ->
    Actor = try audit_actor:current() catch _:_ -> none end,
    InPool = fun(Object) ->
                     audit_actor:set(Actor),
                     try compared(Object, fun() -> Import(Object) end) after audit_actor:set(none) end
             end,
    ForAll(Objects, InPool).

compared(#{~"name" := Name, ~"password_hash" := Hash}, Update) ->
    compared(#{name => Name, password_hash => Hash}, Update);
compared(#{name := Name, password_hash := _}, Update) ->
    Before = try state(Name) catch _:_ -> #{} end,
    Result = Update(),
    plugin_audit:contained(fun() -> record(Name, Before, state(Name), audit_actor:current()) end),
    Result;
compared(_, Update) ->
    Update().

%% Empty for a user that does not exist, whose creation has an event.
state(Name) ->
    case rabbit_auth_backend_internal:lookup_user(Name) of
        {ok, User} ->
            #{password => internal_user:get_password_hash(User), tags => tags(internal_user:get_tags(User)),
              limits => internal_user:get_limits(User)};
        _ ->
            #{}
    end.

record(Name, #{tags := _} = Before, #{tags := Tags} = After, #{} = Actor) when Before =/= After ->
    Changed = [Field || Field <- [password, tags, limits], map_get(Field, Before) =/= map_get(Field, After)],
    plugin_audit:record(update, Actor, {user, none, Name}, #{changed => tags(Changed), tags => Tags});
record(_, _, _, _) ->
    ok.

%% As the HTTP API takes them, with commas.
-spec tags([atom() | binary()]) -> binary().
tags(Tags) -> iolist_to_binary(lists:join($,, lists:map(fun rabbit_data_coercion:to_binary/1, Tags))).
