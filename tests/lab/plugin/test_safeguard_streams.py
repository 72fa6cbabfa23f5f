"""A stream that is being declared or deleted, or whose node was lost at that moment, breaks no health check."""

import pytest

from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.node.leaders import TRANSFER_LEADERS
from tests.lab.queues.test_queue_semantics import management
from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("safeguard streams")]

STREAM = {"durable": True, "arguments": {"x-queue-type": "stream"}}
HERE = {"x-queue-leader-locator": "client-local"}

BEGIN_DECLARATION = """
Name = rabbit_misc:r(<<"/">>, queue, <<"unfinished">>),
Arguments = [{<<"x-queue-type">>, longstr, <<"stream">>}],
Q = amqqueue:new(Name, none, true, false, none, Arguments, <<"/">>, #{user => <<"guest">>}, rabbit_stream_queue),
State = #{name => "__unfinished_1", reference => Name, nodes => [node()], leader_node => node(), replica_nodes => []},
{created, _} = rabbit_amqqueue:internal_declare(amqqueue:set_type_state(Q, State), false), ok.
"""
BEGIN_DELETION = """
{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"unfinished">>)),
#{name := Id} = amqqueue:get_type_state(Q),
{ok, ok, _} = rabbit_stream_coordinator:process_command({delete_stream, Id, #{}}),
Wait = fun Wait() -> rabbit_stream_coordinator:members(Id) =:= {error, not_found} orelse Wait() end,
Wait().
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("brokers"), count=2, cluster=116) as brokers:
        yield brokers


def critical_streams(broker):
    """Each of two nodes is critical for every stream that has replicas."""
    return [item["name"] for item in management(broker).quorum_critical() if item["type"] == "rabbit_stream_queue"]


@pytest.mark.parametrize("interrupted", ["first declaration", "declaration", "deletion"])
def test_the_quorum_check_names_only_the_streams_that_have_replicas(broker, interrupted):
    """The first declaration also starts the coordinator."""
    others = [] if interrupted == "first declaration" else ["whole"]
    with broker.channel() as channel:
        for name in others:
            channel.queue_declare(name, **STREAM)

        if interrupted == "deletion":
            channel.queue_declare("unfinished", **STREAM)
        broker.evaluate(BEGIN_DELETION if interrupted == "deletion" else BEGIN_DECLARATION)

        try:
            assert critical_streams(broker) == others
            assert "unfinished" in [stream.name for stream in management(broker).replicated_queues()[1]]
        finally:
            channel.queue_delete("unfinished")

        channel.queue_declare("unfinished", **STREAM)
        channel.basic_publish("", "unfinished", b"usable again")
        assert sorted(critical_streams(broker)) == ["unfinished", *others]
        channel.queue_delete("unfinished")


def test_a_drain_moves_the_streams_behind_a_half_deleted_one(broker):
    names = ("unfinished", "wanted")
    with broker.channel() as channel:
        for name in names:
            channel.queue_declare(name, durable=True, arguments=STREAM["arguments"] | HERE)
        broker.evaluate(BEGIN_DELETION)

        try:
            broker.evaluate(TRANSFER_LEADERS)
            leaders = {stream.name: stream.leader for stream in management(broker).replicated_queues()[1]}
            assert leaders["wanted"] == "b2@localhost"
        finally:
            for name in names:
                channel.queue_delete(name)


@pytest.mark.expects_crash(process="cowboy_stream_h", reason="noproc.*list_with_minimum_quorum")
def test_the_check_still_fails_while_the_coordinator_cannot_tell(broker):
    with broker.channel() as channel:
        channel.queue_declare("whole", **STREAM)

    broker.evaluate("ra:stop_server(coordination, {rabbit_stream_coordinator, node()}).")
    try:
        with pytest.raises(Unreachable):
            critical_streams(broker)
    finally:
        broker.evaluate("ra:restart_server(coordination, {rabbit_stream_coordinator, node()}).")
