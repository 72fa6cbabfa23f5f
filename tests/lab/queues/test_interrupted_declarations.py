"""Queues in the states that an interrupted declaration leaves behind, on three plain brokers."""

import time

import pytest

from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.drill]

HEALTHY = ["follower", "follower", "leader"]
INCOMPLETE = {
    "no-replicas": "missing, missing, missing",
    "one-replica": "empty, missing, missing",
    "no-election": "empty, empty, empty",
    "partitioned": "intact, intact, missing",
}
LAST_COPIES = {"stopped": "stopped, missing, missing", "running": "intact, missing, missing"}
QUEUES = INCOMPLETE | LAST_COPIES

DAMAGE = """
Damage = fun(Name, States) ->
    {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, Name)),
    {Ra, _} = amqqueue:get_pid(Queue),
    Replicas = lists:zip([{Ra, Node} || Node <- lists:sort(rabbit_nodes:list_members())], States),
    Call = fun({_, Node}, M, F, Argument) -> erpc:call(Node, M, F, [quorum_queues, Argument]) end,
    Configs = [erpc:call(element(2, Id), ra_log, read_config,
                         [Call(Id, ra_env, server_data_dir, Call(Id, ra_directory, uid_of, Ra))])
               || {Id, empty} <- Replicas],
    [ok = ra:stop_server(quorum_queues, Id) || {Id, stopped} <- Replicas],
    [ok = ra:force_delete_server(quorum_queues, Id) || {Id, S} <- Replicas, lists:member(S, [missing, empty])],
    Empty = [{Node, ra:new_uid(Name), Config} || {ok, #{id := {_, Node}} = Config} <- Configs],
    #{nodes := Ids} = State = amqqueue:get_type_state(Queue),
    Recorded = State#{nodes := maps:merge(Ids, maps:from_list([{Node, UId} || {Node, UId, _} <- Empty]))},
    ok = rabbit_db_queue:set(amqqueue:set_type_state(Queue, Recorded)),
    [ok = ra:start_server(quorum_queues, Config#{uid := UId, log_init_args := #{uid => UId}})
     || {_, UId, Config} <- Empty]
end,
"""
"""Empty replicas get new IDs, because Ra still holds the old ones' log entries in memory. They are recorded, as
by a declaration, or they would count as a deleted queue's."""


def states(brokers, name):
    return sorted(member["Raft State"] for member in brokers.api("GET", f"queues/quorum/%2F/{name}/status"))


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    image = broker_image()
    with plain_brokers(image, tmp_path_factory.mktemp("brokers"), count=3, cluster=6) as brokers:
        with brokers.channel() as channel:
            for name in QUEUES:
                channel.queue_declare(name, durable=True, arguments={"x-queue-leader-locator": "client-local"})
                channel.basic_publish("", name, b"before")
        brokers.evaluate(DAMAGE + ", ".join(f'Damage(<<"{name}">>, [{how}])' for name, how in QUEUES.items()) + ".")
        deadline = time.monotonic() + 150
        while time.monotonic() < deadline and any(states(brokers, name) != HEALTHY for name in INCOMPLETE):
            time.sleep(2)
        time.sleep(12)  # one more check, in which the last copies must stay untouched
        yield brokers


@pytest.mark.parametrize("name", INCOMPLETE)
def test_an_incomplete_queue_gets_its_replicas_and_a_leader(brokers, name):
    assert states(brokers, name) == HEALTHY
    with brokers.channel(3) as channel:
        channel.basic_publish("", name, b"after")
        assert channel.basic_get(name, auto_ack=True)[2] == (b"before" if name == "partitioned" else b"after")


@pytest.mark.parametrize("name", LAST_COPIES)
def test_blank_replicas_never_outvote_one_that_holds_messages(brokers, name):
    """A stopped replica is restarted, and then waits in vain for votes."""
    assert states(brokers, name) == sorted(["leader" if name == "running" else "pre_vote", "noproc", "noproc"])
