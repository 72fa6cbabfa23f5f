"""Leader transfer, early elections and concurrent recovery, on three plain brokers."""

from collections import Counter
from contextlib import contextmanager
from operator import itemgetter

import pytest
import requests

from rabbitmq_ec2.node.leaders import SPREAD_LEADERS, TRANSFER_LEADERS
from tests.lab.queues.test_queue_semantics import eventually
from tests.lab.support.brokers import API, broker_image, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.drill]

LED_BY_3 = """[Name || {Name, {_, b3@localhost}, _} <- ra_leaderboard:overview(),
                    Name =/= rabbitmq_metadata, Name =/= rabbit_stream_coordinator]"""

FREEZE_3 = f"""
erpc:multicall([b1@localhost, b2@localhost], sys, suspend, [aten_detector]),
erpc:cast(b3@localhost, os, cmd, ["kill -STOP " ++ erpc:call(b3@localhost, os, getpid, [])]),
(fun Wait() ->
    case {{lists:member(b3@localhost, nodes()), {LED_BY_3}}} of
        {{false, _}} -> disconnected;
        {{true, []}} -> elected;
        _ -> timer:sleep(100), Wait()
    end
end)().
"""
"""With Ra's own detector suspended, only the plugin can start an election before the connection times out."""

MISS_HEARTBEATS = f"""
Peers = [b1@localhost, b2@localhost],
erpc:multicall(Peers, sys, suspend, [aten_detector]),
sys:suspend(aten_emitter),
[begin erpc:multicall(Peers, erlang, node, []), timer:sleep(100) end || _ <- lists:seq(1, 50)],
Led = length({LED_BY_3}),
sys:resume(aten_emitter),
timer:sleep(1000),
erpc:multicall(Peers, sys, resume, [aten_detector]),
Led.
"""

HANGING_TRANSFER = f"""
Followers = [{{'%2F_hanging', Node}} || Node <- nodes()],
lists:foreach(fun sys:suspend/1, Followers),
{TRANSFER_LEADERS.strip().removesuffix(".")},
timer:sleep(200),
try maps:get(state, ra:key_metrics({{'%2F_hanging', node()}})) after lists:foreach(fun sys:resume/1, Followers) end.
"""


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    image = broker_image()
    with plain_brokers(image, tmp_path_factory.mktemp("brokers"), count=3, cluster=5) as brokers:
        yield brokers


@pytest.fixture
def queues(brokers, request):
    """Led by the third broker. Each must keep its message."""
    names = [f"{request.node.name}-{number}" for number in range(20)]
    with brokers.channel(3) as channel:
        for name in names:
            channel.queue_declare(name, durable=True, arguments={"x-queue-leader-locator": "client-local"})
            channel.basic_publish("", name, name.encode())
    assert brokers.evaluate(f"length({LED_BY_3}).") == str(len(names))
    yield names
    with brokers.channel(3) as channel:
        for name in names:
            assert channel.basic_get(name, auto_ack=True)[2] == name.encode()
            channel.queue_delete(name)


def test_a_draining_node_transfers_its_leaders_to_both_peers(brokers, queues):
    brokers.evaluate(TRANSFER_LEADERS, 3)
    assert brokers.evaluate(f"{LED_BY_3}.") == "[]"
    assert {queue["leader"] for queue in brokers.api("GET", "queues?disable_stats=true")} == {
        "b1@localhost",
        "b2@localhost",
    }


@pytest.mark.parametrize("number", [1, 3])
def test_leaders_are_spread_despite_a_crashed_queue_and_one_with_a_single_replica(brokers, queues, number):
    with brokers.channel(3) as channel:
        channel.queue_declare("single", durable=True, arguments={"x-quorum-initial-group-size": 1})
    replicas = "[{'%2F_" + queues[0] + "', Node} || Node <- [node() | nodes()]]"
    brokers.evaluate(f"[ok = ra:stop_server(quorum_queues, Id) || Id <- {replicas}].")
    brokers.evaluate(SPREAD_LEADERS, number)
    led = Counter(q["leader"] for q in brokers.api("GET", "queues?disable_stats=true") if q["name"] in queues[1:])
    brokers.evaluate(f"[ra:restart_server(quorum_queues, Id) || Id <- {replicas}].")
    brokers.api("DELETE", "queues/%2F/single")
    assert sorted(led.values()) == [6, 6, 7]


def test_a_draining_node_moves_its_stream_leaders_and_they_keep_their_messages(brokers):
    leader = 'node(amqqueue:get_pid(element(2, rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"log">>))))).'
    with brokers.channel(3) as channel:
        arguments = {"x-queue-type": "stream", "x-queue-leader-locator": "client-local"}
        channel.queue_declare("log", durable=True, arguments=arguments)
        channel.basic_publish("", "log", b"before")
        assert brokers.evaluate(leader, 3) == "b3@localhost"
        brokers.evaluate(TRANSFER_LEADERS, 3)
        channel.basic_publish("", "log", b"after")
        assert brokers.evaluate(leader, 3) != "b3@localhost"
        channel.basic_qos(prefetch_count=10)
        deliveries = channel.consume("log", arguments={"x-stream-offset": "first"}, inactivity_timeout=20)
        assert [next(deliveries)[2] for _ in range(2)] == [b"before", b"after"]
        channel.queue_delete("log")


def test_the_status_of_all_queues_matches_rabbitmqs_own(brokers, queues):
    stopped = f"{{'%2F_{queues[0]}', node()}}"
    brokers.evaluate(f"ok = ra:stop_server(quorum_queues, {stopped}).", 2)
    found = {item["name"]: item["members"] for item in brokers.api("GET", "quorum-status") if item["vhost"] == "/"}
    expected = {name: brokers.api("GET", f"queues/quorum/%2F/{name}/status") for name in queues[1:]}
    brokers.evaluate(f"ok = ra:restart_server(quorum_queues, {stopped}).", 2)
    assert sorted(member["Raft State"] for member in found.pop(queues[0])) == ["follower", "leader", "noproc"]
    fields = itemgetter("Node Name", "Raft State", "Last Log Index", "Commit Index", "Snapshot Index")
    assert {name: sorted(map(fields, members)) for name, members in found.items()} == {
        name: sorted(map(fields, members)) for name, members in expected.items()
    }


def test_the_status_of_all_queues_needs_a_monitoring_user(brokers):
    brokers.api("PUT", "users/team", {"password": "team", "tags": "management"})
    address = f"http://127.0.0.1:{brokers.port(API)}/api/quorum-status"
    assert requests.get(address, timeout=10).status_code == 401
    assert requests.get(address, auth=("team", "team"), timeout=10).status_code == 401


def test_a_transfer_that_hangs_ends_in_an_election_and_local_consumers_go_on(brokers):
    with brokers.channel(3) as channel:
        channel.queue_declare("hanging", durable=True, arguments={"x-queue-leader-locator": "client-local"})
        deliveries = channel.consume("hanging", auto_ack=True, inactivity_timeout=20)
        channel.basic_publish("", "hanging", b"before")
        assert next(deliveries)[2] == b"before"
        assert brokers.evaluate(HANGING_TRANSFER, 3) in ("follower", "pre_vote")
        channel.basic_publish("", "hanging", b"after")
        assert next(deliveries)[2] == b"after"
        channel.queue_delete("hanging")


MISSED_ELECTION = f"""
Replica = whereis('%2F_missed'),
Miss = fun(State) -> receive {{'$gen_cast', election_timeout}} -> State after 1500 -> State end end,
[spawn(sys, replace_state, [{{'%2F_missed', Node}}, Miss]) || Node <- nodes()],
timer:sleep(200),
{TRANSFER_LEADERS.strip().removesuffix(".")},
{{whereis('%2F_missed') =:= Replica, element(2, ra_leaderboard:lookup_leader('%2F_missed')) =/= node()}}.
"""


def test_a_candidate_that_misses_its_election_stands_again_and_the_leader_is_not_restarted(brokers):
    with brokers.channel(3) as channel:
        channel.queue_declare("missed", durable=True, arguments={"x-queue-leader-locator": "client-local"})
        outcome = brokers.evaluate(MISSED_ELECTION, 3)
        channel.queue_delete("missed")
    assert outcome == "{true,true}"


SLOW_VOTES = """
spawn(fun() ->
    register(slow_votes, self()),
    (fun Loop() ->
        sys:suspend(ra_log_meta), timer:sleep(%d), sys:resume(ra_log_meta),
        receive stop -> ok after 0 -> Loop() end
    end)()
end).
"""
"""Each vote takes two writes of so many milliseconds."""


@contextmanager
def outrun_voters(brokers, queue, milliseconds):
    """The third broker stands for a new queue, whose other replicas vote slowly."""
    with brokers.channel(1) as channel:
        channel.queue_declare(queue, durable=True, arguments={"x-queue-leader-locator": "client-local"})
    for number in (1, 2):
        brokers.evaluate(SLOW_VOTES % milliseconds, number)

    try:
        brokers.evaluate(f"ok = ra:transfer_leadership({{'%2F_{queue}', node()}}, {{'%2F_{queue}', b3@localhost}}).")
        eventually(lambda: "candidate" in states(brokers, queue))
        yield
    finally:
        for number in (1, 2):
            brokers.evaluate("slow_votes ! stop.", number)
        for number in (1, 2):
            eventually(lambda number=number: brokers.evaluate("whereis(slow_votes).", number) == "undefined")


def states(brokers, queue):
    return sorted(member["Raft State"] for member in brokers.api("GET", f"queues/quorum/%2F/{queue}/status"))


@contextmanager
def without_repairs(brokers):
    brokers.evaluate("sys:suspend(quorum_repair).", 3)
    try:
        yield
    finally:
        brokers.evaluate("sys:resume(quorum_repair).", 3)


def test_a_candidate_among_many_waits_for_slow_votes(brokers):
    """A voter may stand meanwhile, so any replica can win."""
    with without_repairs(brokers), outrun_voters(brokers, "patient", 1800):
        brokers.evaluate("quorum_candidates:note(101).", 3)
        eventually(lambda: states(brokers, "patient") == ["follower", "follower", "leader"], 120)

    brokers.api("DELETE", "queues/%2F/patient")


def test_a_candidate_that_outruns_its_voters_gives_way_and_returns(brokers):
    eventually(lambda: brokers.evaluate("quorum_candidates:is_storm().", 3) == "false")

    with outrun_voters(brokers, "outrun", 4000):
        eventually(lambda: "noproc" in states(brokers, "outrun"), 40)

    with without_repairs(brokers):
        assert brokers.evaluate("whereis('%2F_outrun').", 3) == "undefined"
        eventually(lambda: "leader" in states(brokers, "outrun"), 120)

    eventually(lambda: states(brokers, "outrun") == ["follower", "follower", "leader"], 120)
    brokers.api("DELETE", "queues/%2F/outrun")


def test_a_node_that_misses_heartbeats_but_keeps_sending_keeps_its_leaders(brokers, queues):
    assert brokers.evaluate(MISS_HEARTBEATS, 3) == str(len(queues))


UNRECOVERED = """
rabbit:await_startup(),
Critical = fun() -> [amqqueue:get_name(Queue) || Queue <- rabbit_quorum_queue:list_with_minimum_quorum()] end,
Still = fun(_, Names) -> timer:sleep(100), Now = Critical(), [Name || Name <- Names, lists:member(Name, Now)] end,
length(lists:foldl(Still, Critical(), lists:seq(1, 20))).
"""
"""Counts the queues that lack a replica for 2 s. Just after a boot, each replica spends a few milliseconds in
`pre_vote` or `await_condition`, which RabbitMQ counts as missing too."""


def test_a_silent_nodes_queues_elect_leaders_and_its_replicas_recover(brokers, queues):
    outcome = brokers.evaluate(FREEZE_3)
    brokers.kill(3)
    brokers.start(3)
    brokers.wait()
    assert outcome == "elected"
    assert brokers.evaluate(UNRECOVERED, 3) == "0"


def test_a_replica_that_is_not_running_counts_as_unrecovered(brokers, queues):
    replica = f"{{'%2F_{queues[0]}', node()}}"
    brokers.evaluate(f"ok = ra:stop_server(quorum_queues, {replica}).", 3)
    unrecovered = brokers.evaluate(UNRECOVERED, 3)
    brokers.evaluate(f"ra:restart_server(quorum_queues, {replica}).", 3)
    assert unrecovered == "1"


def test_the_process_that_stores_votes_runs_before_busy_replicas(brokers):
    assert brokers.evaluate("process_info(dets_server:get_pid(ra_log_meta), priority).") == "{priority,high}"


APPLIED_INDEX = """
Id = <<"applied-index">>, ok = ra_log_meta:store_sync(ra_log_meta, Id, current_term, 1),
Stored = fun() -> [{_, _, _, Index}] = dets:lookup(ra_log_meta, Id), timer:sleep(1), Index end,
Seen = lists:usort([begin ra_log_meta:store(ra_log_meta, Id, last_applied, N), Stored() end || N <- lists:seq(1, 500)]),
timer:sleep(7000), Idle = Stored(),
ra_log_meta:store(ra_log_meta, Id, last_applied, 501), ok = ra_log_meta:delete_sync(ra_log_meta, Id), timer:sleep(6000),
{length(Seen) < 50, Idle, dets:lookup(ra_log_meta, Id)}.
"""


def test_an_applied_index_is_written_seldom_but_in_the_end_and_never_after_a_deletion(brokers):
    assert brokers.evaluate(APPLIED_INDEX) == "{true,500,[]}"
