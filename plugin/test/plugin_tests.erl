%% The plugin's logic that needs no broker. run.sh exports all functions for it.
-module(plugin_tests).
-include_lib("eunit/include/eunit.hrl").

-define(APPLICATION, rabbitmq_quorum_delayed_exchange).
-define(DAY, 86400000).

%% ---- Erlang ----

this_erlang_has_the_functions_that_the_plugin_calls_test() ->
    ?assertEqual([], [Call || {_, {Module, _, _} = Call} <- plugin_check:missing(), code:which(Module) =/= non_existing]).

%% ---- The metadata store ----

%% plugin_metadata says why.
no_module_uses_khepris_fence_test() ->
    ?assertEqual([], [Module || Beam <- plugin_check:own_beams(), {ok, {Module, [{atoms, Atoms}]}} <- [beam_lib:chunks(Beam, [atoms])],
                                Module =/= ?MODULE, lists:keymember(fence, 2, Atoms)]).

%% ---- Authorization ----

every_form_of_a_backend_is_chained_once_test_() ->
    [?_assertEqual({a, Authz ++ [delayed_exchange_access]}, Chained)
     || {Backend, Authz} <- [{a, [a]}, {{a, b}, [b]}, {{a, [b, c]}, [b, c]}],
        Once <- [delayed_exchange_access:chained(Backend)], Chained <- [Once, delayed_exchange_access:chained(Once)]].

%% ---- Audit trail ----

only_the_load_balancers_entry_counts_as_the_clients_address_test_() ->
    Balancer = {10, 0, 0, 9},
    [?_assertEqual(Client, audit_actor:client(Peer, #{~"x-forwarded-for" => Header}))
     || {Peer, Header, Client} <- [{Balancer, ~"10.1.2.3", {10, 1, 2, 3}},
                                   {Balancer, ~"192.0.2.1, 10.1.2.3", {10, 1, 2, 3}},
                                   {{0, 0, 0, 0, 0, 16#ffff, 16#0a00, 9}, ~"2001:db8::1", {16#2001, 16#db8, 0, 0, 0, 0, 0, 1}},
                                   {Balancer, <<"192.0.2.1, ", 255>>, Balancer},
                                   {Balancer, <<>>, Balancer},
                                   {{127, 0, 0, 1}, ~"192.0.2.1", {127, 0, 0, 1}}]].

a_connections_name_gives_its_address_test_() ->
    [?_assertEqual(Address, audit_actor:address(Name))
     || {Name, Address} <- [{~"10.1.2.3:50000 -> 10.0.0.4:5672", ~"10.1.2.3"}, {~"[::1]:50000 -> [::1]:5672", ~"::1"},
                            {~"<rabbit@a.1.2.3>", unknown}]].

a_long_value_is_cut_test() ->
    Start = binary:copy(~"a", 1023),
    ?assertEqual(<<"name=\"", Start/binary, "\\xc3\"...">>, audit_line:format(#{name => <<Start/binary, "é and more"/utf8>>})).

only_the_oldest_audit_files_are_removed_and_numbers_ascend_test() ->
    Directory = filename:join(filename:dirname(code:which(?MODULE)), "audit"),
    Path = fun(Number) -> filename:join(Directory, integer_to_list(Number) ++ ".log") end,
    Future = os:system_time(millisecond) + ?DAY,
    ok = filelib:ensure_path(Directory),
    [ok = file:write_file(Path(Number), <<>>) || Number <- [Future | lists:seq(9, 207)]],

    ?assertEqual(Path(Future + 1), audit_log:next_file(Directory)),
    ?assertEqual([9], [Number || Number <- [Future | lists:seq(9, 207)], not filelib:is_file(Path(Number))]).

%% ---- Delays ----

delay_test_() ->
    [?_assertEqual(Delay, delayed_exchange_time:delay(Value))
     || {Value, Delay} <- [{5, 5}, {1 bsl 40, 1 bsl 40}, {5.9, 5}, {<<"5">>, 5}, {0, 0}, {-5, 0}, {0.5, 0}, {<<"-5">>, 0},
                           {<<"5 s">>, 0}, {<<>>, 0}, {true, 0}]].

other_delay_test_() ->
    [?_assertEqual(Delay, delayed_exchange_time:other_delay(Value))
     || {Value, Delay} <- [{{decimal, {1, 59}}, 5}, {{decimal, {0, 1 bsl 32 - 5}}, 0}, {{utf8, <<"5.9">>}, 5},
                           {{as_is, 16#84, <<0:1, 401:10, 5:53>>}, 5000}, {{as_is, 16#82, <<0:1, 2047:11, 0:52>>}, 1 bsl 63 - 1},
                           {{as_is, 16#82, <<0:1, 2047:11, 1:52>>}, 0}, {{utf8, <<"5.9 s">>}, 0}, {undefined, 0}, {null, 0}]].

a_held_message_returns_before_it_is_due_and_is_then_kept_test() ->
    Now = delayed_exchange_time:now(),
    [begin
         Return = delayed_exchange_time:return(Due),
         ?assert(Return < Due andalso Return rem 1000 =:= 0),
         ?assert(delayed_exchange_time:near(delayed_exchange_time:now() + Due - Return))
     end || Due <- lists:seq(Now + ?DAY, Now + ?DAY + 1000)].

a_hold_fits_an_erlang_timer_test() ->
    Now = delayed_exchange_time:now(),
    ?assert(delayed_exchange_time:return(1 bsl 62) - Now < 11 * 365 * ?DAY).

retries_back_off_from_1_to_32_seconds_test_() ->
    [fun() ->
         Before = delayed_exchange_time:now(),
         Retry = delayed_exchange_time:retry(Before - Overdue),
         ?assert(Retry > Before + Wait andalso Retry =< 2 * delayed_exchange_time:now() - Before + Wait + 1000)
     end || {Overdue, Wait} <- [{0, 1000}, {8000, 8000}, {?DAY, 32000}]].

only_a_long_overdue_backlog_takes_turns_test() ->
    Now = delayed_exchange_time:now(),
    Turn = Now + ?DAY,
    ?assertMatch({Time, Turn} when Time < Turn, delayed_exchange_time:paced_retry(Now, Turn)),
    ?assertMatch({Time, Next} when Next =:= Turn + 2 andalso Time > Turn - 1000,
                 delayed_exchange_time:paced_retry(Now - ?DAY, Turn)).

topic_test_() ->
    [{Pattern ++ " for " ++ Key,
      ?_assertEqual(Matches, delayed_exchange_topic:matches_any(list_to_binary(Pattern),
                                                                [delayed_exchange_topic:words(list_to_binary(Key))]))}
     || {Pattern, Key, Matches} <- [{"a.b", "a.b", true}, {"a.b", "a", false}, {"a", "a.b", false}, {"a.*", "a.b", true},
                                    {"a.*", "a", false}, {"a.*", "a.", true}, {"*", "", false}, {"#", "", true},
                                    {"", "", true}, {"a.#", "a", true}, {"#.c", "a.b.c", true}, {"#.b", "a.b.c", false},
                                    {"a.#.c.#", "a.c", true}, {"#.*", "", false}, {"a*", "ab", false}]].

a_pattern_of_many_hashes_is_matched_at_once_test() ->
    ?assertNot(delayed_exchange_topic:matches_any(<<(binary:copy(<<"#.a.">>, 60))/binary, "b">>, [lists:duplicate(120, <<"a">>)])).

topic_index_finds_what_a_scan_finds_test() ->
    Keys = fun(Words) -> [iolist_to_binary(lists:join(".", Key))
                          || A <- Words, B <- Words, C <- Words, Key <- [[], [A], [A, B], [A, B, C]]] end,
    Bindings = [{Pattern, queue} || Pattern <- lists:usort(Keys(["a", "b", "", "*", "#"]))],
    Index = delayed_exchange_topic:index(Bindings),
    [?assertEqual(Matching(Bindings), Matching(delayed_exchange_topic:lookup(Words, Index)))
     || Key <- lists:usort(Keys(["a", "b", "c", "", "*"])), Words <- [[delayed_exchange_topic:words(Key)]],
        Matching <- [fun(Some) -> lists:sort([P || {P, _} <- Some, delayed_exchange_topic:matches_any(P, Words)]) end]].

topic_index_leaves_few_candidates_test() ->
    Index = delayed_exchange_topic:index([{<<"*.device.", (integer_to_binary(N))/binary, ".#">>, N} || N <- lists:seq(1, 10000)]),
    ?assertMatch([{_, 77}], delayed_exchange_topic:lookup([delayed_exchange_topic:words(<<"eu.device.77.on">>)], Index)).

%% ---- Safeguards ----

%% The AMQP 1.0 values are the largest of each size in IEEE 754-2008, and -7.50.
decimal_test_() ->
    [?_assertEqual(Text, plugin_decimal:text(Value))
     || {Value, Text} <- [{{decimal, {2, 1250}}, <<"12.50">>}, {{decimal, {3, 1 bsl 32 - 5}}, <<"-0.005">>},
                          {{decimal, {0, 0}}, <<"0">>}, {{as_is, 16#74, <<16#B18002EE:32>>}, <<"-7.50">>},
                          {{as_is, 16#74, <<16#77F8967F:32>>}, integer_to_binary(9999999 * power(90))},
                          {{as_is, 16#84, <<16#77FB86F26FC0FFFF:64>>}, integer_to_binary((power(16) - 1) * power(369))},
                          {{as_is, 16#94, <<16#5FFFED09BEAD87C0378D8E63FFFFFFFF:128>>}, integer_to_binary((power(34) - 1) * power(6111))},
                          {{as_is, 16#74, <<16#F8000000:32>>}, <<"-Infinity">>}, {{as_is, 16#74, <<16#7C000000:32>>}, <<"NaN">>},
                          {{long, 1}, error}]].

power(Exponent) -> lists:foldl(fun(_, Product) -> 10 * Product end, 1, lists:seq(1, Exponent)).

every_timer_that_a_queue_asks_for_can_be_started_test() ->
    Ordinary = [{timer, a, 5}, {timer, b, infinity}, {timer, c, 7, {abs, true}}, {monitor, node, node()}],
    ?assertEqual(Ordinary, safeguard_timers:timers(Ordinary)),
    [{timer, a, Duration}, {timer, b, Time, _}] = safeguard_timers:timers([{timer, a, 1 bsl 63}, {timer, b, 1 bsl 63, {abs, true}}]),
    [?assert(erlang:cancel_timer(erlang:start_timer(After, self(), never)) > 99 * 365 * ?DAY)
     || After <- [Duration, Time - delayed_exchange_time:now()]].

a_queues_setting_is_one_that_it_can_handle_test_() ->
    Never = delayed_exchange_time:bounded(1 bsl 63),
    [{Name, ?_assertEqual(Used, safeguard_values:setting(list_to_binary(Name), Given))}
     || {Name, Given, Used} <- [{"message-ttl", 1 bsl 100, Never}, {"expires", 1 bsl 63, Never},
                                {"consumer-timeout", Never + 1, Never}, {"delayed-retry-max", 1 bsl 63, Never},
                                {"message-ttl", 0, 0}, {"expires", undefined, undefined}, {"max-length", 1 bsl 63, 1 bsl 63},
                                {"stream-max-segment-size-bytes", 1, 4096}, {"stream-max-segment-size-bytes", 4097, 4097}]].

a_delivery_time_of_never_is_bounded_and_a_near_one_is_kept_test() ->
    Now = delayed_exchange_time:now(),
    Bounded = fun(Time) -> safeguard_values:annotation(<<"x-opt-delivery-time">>, Time) end,
    ?assertEqual([0, Now + ?DAY], lists:map(Bounded, [0, Now + ?DAY])),
    ?assertEqual(100, (Bounded(1 bsl 63 - 1) - Now) div (365 * ?DAY)).

a_backups_times_are_bounded_test() ->
    [?assert(message_backup_terms:bounded(Name, 1 bsl 63) < 200 * 365 * ?DAY) || Name <- [ttl, dead_letter_ttl, delayed_exchange_ttl, dt]],
    ?assertError(_, message_backup_terms:bounded(delayed_exchange_ttl, 1.0e30)).

pauses_double_for_each_queue_and_begin_anew_after_a_quiet_minute_test() ->
    Crashes = [{a, 0} || _ <- lists:seq(1, 8)] ++ [{b, 1}, {a, 60001}],
    {Pauses, History} = lists:mapfoldl(fun({Key, At}, H) -> plugin_backoff:next(Key, H, At) end, plugin_backoff:new(), Crashes),
    ?assertEqual({[250, 500, 1000, 2000, 4000, 8000, 16000, 16000, 250, 250], [a]}, {Pauses, maps:keys(History)}).

a_guard_passes_on_results_that_it_does_not_know_test_() ->
    Guards = [{safeguard_declarations, check_vhost_queue_limit, [q]}, {safeguard_declarations, would_exceed_queue_limit, [1, v]},
              {safeguard_messages, convert, [mc_new, other, #{}]}, {safeguard_messages, from_091, [decimal, other]},
              {safeguard_messages, infer_type, [1.5]}, {safeguard_messages, infer_type, [null]},
              {safeguard_messages, encode_described, [a, b, c]},
              {safeguard_texts, convert_to, [mc_amqp, other, #{}]}, {safeguard_texts, convert_from, [mc_amqp, [other], #{}]},
              {safeguard_messages, decode_map, [[{a, {described, b, c}}]]}, {safeguard_messages, decode_map, [other]},
              {safeguard_messages, basic_get, [a, b, c, d, e]}, {safeguard_messages, build_simple_method_frame, [1, other]},
              {safeguard_priorities, deliver, [other, msg, #{}, state]}, {safeguard_priorities, deliver, [[other], msg, #{}, state]},
              {safeguard_redeliveries, handle_event, [q, event, state]}, {safeguard_supervisors, child_spec, [v]},
              {safeguard_replicas, maybe_add_member, [other, a, b, c]}, {safeguard_registration, register_name, [#{}, a, b, c, d, e]},
              {safeguard_stomp, handle_info, [{shutdown, other}, state]}, {safeguard_timers, apply, [a, b, c, d]},
              {safeguard_values, consume, [q, #{args => #{}}, state]},
              {safeguard_values, settle, [q, {modify, a, b, other}, tag, [], state]}, {quorum_votes, handle_batch, [other, state]}],
    [{atom_to_list(Function), ?_assertEqual(Unknown, apply(Module, Function, [original(length(Args), fun() -> Unknown end) | Args]))}
     || {Module, Function, Args} <- Guards, Unknown <- [{new, shape}, {ok, state, other}]].

a_guard_passes_on_errors_that_it_does_not_know_test_() ->
    Guards = [{safeguard_messages, convert, [mc_amqp, {mc, mc_new, data, #{}}, #{}]}, {safeguard_messages, infer_type, [1.5]},
              {safeguard_supervisors, publish, [a, b, c, d, e]}, {safeguard_supervisors, delete_child_for_vhost, [v]}],
    [{atom_to_list(Function), ?_assertThrow(new, apply(Module, Function, [original(length(Args), fun() -> throw(new) end) | Args]))}
     || {Module, Function, Args} <- Guards].

original(Arity, Do) ->
    element(Arity, {fun(_) -> Do() end, fun(_, _) -> Do() end, fun(_, _, _) -> Do() end, fun(_, _, _, _) -> Do() end,
                    fun(_, _, _, _, _) -> Do() end, fun(_, _, _, _, _, _) -> Do() end}).

reconciliation_gets_one_trigger_for_each_run_and_every_other_message_test() ->
    Trigger = {membership_reconciliation_trigger, policy_set},
    Handle = fun(Message, Seen) -> {noreply, Seen ++ [Message]} end,
    Step = fun({Function, Message}, Seen) -> element(2, safeguard_replicas:Function(Handle, Message, Seen)) end,
    ?assertEqual([Trigger, new, new, run, Trigger],
                 lists:foldl(Step, [], [{handle_cast, Trigger}, {handle_cast, new}, {handle_cast, Trigger}, {handle_cast, new},
                                        {handle_info, run}, {handle_cast, Trigger}])).

%% ---- Queue state ----

shapes_test_() ->
    Consumer = {self(), <<"tag">>, true, 1, true, up, [], <<"user">>},
    Config = #{overflow_strategy => reject_publish, max_length => 1, max_bytes => undefined},
    Overview = #{config => Config, num_ready_messages => 0, enqueue_message_bytes => 0},
    [?_assertEqual(IsValid, quorum_compat_queue:is_valid(Function, Result))
     || {Function, Result, IsValid} <-
            [{query_consumers, #{1 => Consumer}, true}, {query_consumers, [Consumer], false},
             {query_consumers, #{1 => erlang:append_element(Consumer, more)}, false},
             {query_consumers, #{1 => setelement(7, Consumer, #{})}, false},
             {overview, Overview, true}, {overview, maps:remove(num_ready_messages, Overview), false},
             {overview, Overview#{config := maps:remove(max_length, Config)}, false},
             {query_messages_total, 0, true}, {query_messages_total, undefined, false},
             {live_indexes, {ra_seq, []}, true}, {live_indexes, [1], false}]].

a_queue_is_full_above_80_percent_test_() ->
    Config = #{overflow_strategy => reject_publish, max_length => 10, max_bytes => 1000},
    [?_assertEqual(IsFull, quorum_compat_tx:is_full(Counts#{config => maps:merge(Config, Changes)}))
     || {Counts, Changes, IsFull} <- [{#{num_ready_messages => 8}, #{}, false}, {#{num_ready_messages => 9}, #{}, true},
                                      {#{num_ready_messages => 5, num_discarded => 4}, #{}, true},
                                      {#{num_checked_out => 9}, #{}, false}, {#{enqueue_message_bytes => 801}, #{}, true},
                                      {#{num_ready_messages => 9}, #{max_length => undefined}, false},
                                      {#{num_ready_messages => 9}, #{overflow_strategy => drop_head}, false}]].

%% ---- Backups ----

wanted_test_() ->
    [{"live entries and all that is new", ?_assertEqual([{2, 3}, {6, 9}], message_backup_export:wanted({5, [{2, 3}]}, 9, -1))},
     {"nothing twice", ?_assertEqual([{3, 3}], message_backup_export:wanted({5, [{1, 1}, {2, 3}]}, 5, 2))},
     {"all of a redeclared queue", ?_assertEqual([{0, 4}], message_backup_export:wanted({5, [{2, 3}]}, 4, -1))}].

ranges_agree_with_sets_test() ->
    Expand = fun(Ranges) -> [N || {From, To} <- Ranges, N <- lists:seq(From, To)] end,
    All = [[], [{1, 9}]] ++ [[{A, B}, {C, 9}] || A <- [1, 2], B <- [2, 4], C <- [5, 6, 9]],
    [?assertEqual(ordsets:intersection(Expand(As), Expand(Bs)), Expand(message_backup_reader:intersection(As, Bs)))
     || As <- All, Bs <- All],
    [begin
         {Taken, Rest} = message_backup_reader:take(Count, Ranges),
         ?assertEqual({lists:sublist(Expand(Ranges), Count), Expand(Ranges)}, {Taken, Taken ++ Expand(Rest)})
     end || Ranges <- All, Count <- lists:seq(0, 10)].

batches_grow_up_to_their_limits_test_() ->
    [?_assertEqual(Next, message_backup_reader:next_size(Size, Bytes))
     || {Size, Bytes, Next} <- [{1, 0, 2}, {64, 64, 64}, {8, 2000000, 4}, {1, 16000000, 1}]].

any_bytes_survive_as_text_test() ->
    Pieces = [<<>>, <<"a">>, <<233>>, <<233/utf8>>, <<16#10FFE9/utf8>>, <<16#10FF7F/utf8>>, <<244, 143>>, <<237, 160, 128>>],
    [begin
         #{name := [Text]} = Escaped = message_backup_text:escape(#{name => [Bytes]}),
         ?assertEqual(Text, unicode:characters_to_binary(Text)),
         ?assertEqual(#{name => [Bytes]}, message_backup_text:unescape(Escaped))
     end || A <- Pieces, B <- Pieces, Bytes <- [<<A/binary, B/binary>>]].

an_error_reason_loses_what_could_be_a_message_test() ->
    ?assertEqual(badmatch, message_backup_reader:kind({{badmatch, <<"secret">>}, []})).

%% ---- Limits ----

a_segment_is_at_most_half_of_the_limit_and_never_larger_than_asked_test_() ->
    [?_assertEqual(Size, quorum_compat_stream:segment(Asked, Limit))
     || {Asked, Limit, Size} <- [{500_000, 1_000_000, 500_000}, {500_001, 1_000_000, 250_000}, {500_000, 0, 100_000},
                                 {1000, 10, 1000}]].

over_a_budget_only_the_smallest_consumed_queues_stay_open_test() ->
    Queues = [{idle, {0, false}}, {backlog, {990, true}}, {replies, {0, true}}, {a, {60, true}}, {b, {50, true}}],
    ?assertEqual(within, vhost_budget:verdict(1100, Queues)),
    ?assertEqual({over, [replies, b]}, vhost_budget:verdict(1000, Queues)),
    ?assertEqual([{over, [replies, b]}, {over, []}], [vhost_budget:verdict(Budget, Queues) || Budget <- [550, 549]]).

%% ---- The manifest of guards ----

the_manifest_has_no_mistake_test() -> ?assertEqual([], plugin_manifest:mistakes(plugin_manifest:guards())).

a_function_with_two_owners_is_a_mistake_test() ->
    Guards = [#{module => m, functions => [{handle_info, 2}], owner => Owner} || Owner <- [safeguard_stomp, safeguard_replicas]],
    ?assertEqual(["m:handle_info/2 has more than one guard in guards.json;"], plugin_manifest:mistakes(Guards)).

a_function_that_its_owner_lacks_is_a_mistake_test() ->
    ?assertEqual(["safeguard_stomp does not export gone/2, which guards.json needs;"],
                 plugin_manifest:mistakes([#{module => m, functions => [{gone, 1}], owner => safeguard_stomp}])).

a_guard_serves_the_versions_without_the_fix_test_() ->
    Versions = [[4, 3, 6], [4, 3, 9], [4, 3, 10], [4, 4, 2], [4, 4, 3], [5, 0, 0]],
    [?_assertEqual(Served, [Version || Version <- Versions, Guard <- [#{purposes => [#{part => p, since => Since, fixed => Fixed}]}],
                                       plugin_manifest:parts_served(Guard, Version) =:= [p]])
     || {Since, Fixed, Served} <- [{[], [], Versions},
                                   {[4, 4, 0], [], [[4, 4, 2], [4, 4, 3], [5, 0, 0]]},
                                   {[], [[4, 4, 0]], [[4, 3, 6], [4, 3, 9], [4, 3, 10]]},
                                   {[], [[4, 3, 10], [4, 4, 3]], [[4, 3, 6], [4, 3, 9], [4, 4, 2]]}]].

%% ---- Parts ----

a_part_that_is_off_stops_its_modules_only_test_() ->
    Modules = [delayed_exchange_worker, quorum_compat_queue, quorum_compat, quorum_compat_tx, message_backup_api,
               quorum_failover, quorum_recovery, quorum_repair],
    [fun() ->
         application:set_env(?APPLICATION, off, [Off]),
         try ?assertEqual(Stopped, [Module || Module <- Modules, not plugin_parts:runs(Module)])
         after application:unset_env(?APPLICATION, off)
         end
     end || {Off, Stopped} <- [{compatibility, [quorum_compat, quorum_compat_tx]}, {backup, [message_backup_api]},
                               {failover, [quorum_failover, quorum_recovery, quorum_repair]},
                               {quorum_repair, [quorum_repair]}]].

%% ---- Periodic processes ----

%% Runs Test while Module consists of these functions.
with_module(Module, Functions, Test) ->
    Parse = fun(Text) -> {ok, Tokens, _} = erl_scan:string(Text), {ok, Form} = erl_parse:parse_form(Tokens), Form end,
    {ok, _, Code} = compile:forms([{attribute, 1, module, Module} | lists:map(Parse, Functions)], [export_all]),
    {module, _} = code:load_binary(Module, "", Code),
    try Test() after code:delete(Module), code:purge(Module) end.

the_watchdog_outlives_a_crash_of_the_metadata_store_and_remembers_what_ran_test() ->
    Seen = [{handler, rabbit_connection_tracking_handler}],
    [with_module(rabbit, ["is_booted() -> true.", "is_serving() -> " ++ Failure], fun() ->
         ?assertMatch({noreply, {Seen, _}, 5000}, safeguard_watchdog:handle_info(timeout, {Seen, []}))
     end) || Failure <- ["exit({enospc, {gen_statem, call, []}}).", "error(badarg)."]].

the_repair_outlives_a_check_that_fails_and_counts_anew_test() ->
    [with_module(rabbit_amqqueue, ["list_local_quorum_queues() -> " ++ Failure], fun() ->
         ?assertEqual({noreply, #{}, 10000}, quorum_repair:handle_info(timeout, #{queue => 7}))
     end) || Failure <- ["exit(noproc).", "error(badarg)."]].

%% ---- Priorities ----

ranks_keep_the_order_of_priorities_and_fit_a_quorum_queue_test() ->
    [begin
         Ranks = [safeguard_priorities:rank(Priority, Most) || Priority <- [undefined | lists:seq(0, 255)]],
         ?assertEqual({0, Ranks, min(Most, 31)}, {hd(Ranks), lists:sort(Ranks), lists:last(Ranks)}),
         ?assertEqual(lists:seq(0, min(Most, 15)), lists:sublist(Ranks, 2, min(Most, 15) + 1))
     end || Most <- lists:seq(0, 255)].

%% ---- Votes ----

only_applied_indexes_wait_and_none_follows_a_later_command_of_its_replica_test_() ->
    Applied = fun(Id, Index) -> {cast, {store, Id, last_applied, Index}} end,
    Release = {cast, {delete, <<"quorum_votes">>}},
    Own = [{call, from, {store, a, voted_for, b}}, {cast, {store, a, current_term, 2}}, {cast, {delete, a}},
           {call, from, {delete, a}}],
    Hold = fun(Command) -> quorum_votes:hold([Applied(a, 1), Applied(b, 7), Applied(a, 2), Command], #{}, []) end,
    [?_assertEqual({[Applied(a, 2), Command], #{b => Applied(b, 7)}}, Hold(Command)) || Command <- Own]
    ++ [?_assertEqual({[Applied(a, 2), Applied(b, 7)], Command, #{}}, {lists:sort(lists:droplast(Now)), lists:last(Now), Held})
        || Command <- [Release, {cast, unknown}], {Now, Held} <- [Hold(Command)]].
