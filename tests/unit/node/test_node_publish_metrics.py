"""What a node tells CloudWatch: once a minute, in few series, and as much as it can know."""

from typing import Any

import pytest

from rabbitmq_ec2.cluster import metric_names as names
from rabbitmq_ec2.cluster.broker import RESOURCE_ALARMS, WITHOUT_LEADER, WITHOUT_MEMBER
from rabbitmq_ec2.cluster.declarations import Declarations, VirtualHost
from rabbitmq_ec2.node.tasks.publish_metrics import PublishMetrics
from tests.unit.node.fakes import THROTTLED
from tests.unit.node.world import ME, NODE, PEERS, QUEUES, World

NODES = [f"rabbit@{node}" for node in (NODE, *PEERS)]

TOTALS = """\
# TYPE rabbitmq_process_open_fds gauge
rabbitmq_process_open_fds 50
rabbitmq_process_max_fds 1000
rabbitmq_process_resident_memory_bytes 3000000000
rabbitmq_resident_memory_limit_bytes 4000000000
rabbitmq_connections 7
rabbitmq_channels 9
rabbitmq_queue_consumers 6
rabbitmq_queue_messages_ready 30
rabbitmq_queue_messages_unacked 4
rabbitmq_delayed_messages_late_milliseconds 250
rabbitmq_global_messages_received_total{protocol="amqp091"} %s
rabbitmq_global_messages_received_total{protocol="amqp10"} 100
rabbitmq_global_messages_confirmed_total{protocol="amqp091"} 60
"""

SIZES = r"""
rabbitmq_detailed_queue_messages_ready{vhost="/",queue="orders"} 30
rabbitmq_detailed_queue_messages{vhost="/",queue="orders"} 34
rabbitmq_detailed_queue_messages_bytes{vhost="/",queue="orders"} 536870912
rabbitmq_detailed_queue_messages{vhost="/",queue="a \"b\""} 2
rabbitmq_detailed_queue_messages{vhost="/",queue="dead-letter"} 5
rabbitmq_detailed_queue_messages{vhost="/",queue="amq.delayed.reminders"} 50000
"""

INFO = 'rabbitmq_detailed_queue_info{vhost="%s",queue="%s",queue_type="rabbit_quorum_queue",membership="leader"} 1\n'


@pytest.fixture(autouse=True)
def _caps(world: World) -> None:
    world.declare()


def queue(name: str, leader: str = NODES[0], online: int = 3) -> dict[str, Any]:
    return {"name": name, "vhost": "/", "type": "quorum", "members": NODES, "online": NODES[:online], "leader": leader}


def failed(*queues: str) -> dict[str, Any]:
    """What a health check answers that found these."""
    of_quorum = {"virtual_host": "/", "type": "rabbit_quorum_queue"}
    return {"status": "failed", "queues": [of_quorum | {"name": name} for name in queues]}


@pytest.fixture
def publish(world: World) -> PublishMetrics:
    """Of a node in a whole cluster."""
    world.cluster_runs(NODE, *PEERS)
    world.loopback.on("GET /metrics", TOTALS % 0)
    world.loopback.on("GET /metrics/detailed", SIZES)
    world.loopback.on("GET /api/queues", [queue("orders")])
    health = {"instance_id": ME, "mounted": True, "write_ms": 2.5, "consul": {"leader": "10.77.1.5:8300"}}
    world.dynamodb.put(f"health/{NODE}", updated_at=world.clock.stamp(), **health)
    steps = [{"name": "install", "seconds": 20, "state": "done"}, {"name": "ready", "seconds": 5, "state": "done"}]
    world.dynamodb.put(f"boot/{NODE}", instance_id=ME, state="ready", steps=steps)
    return PublishMetrics(world.boot().host)


def sent(world: World, dimension: str = names.CLUSTER) -> dict[str, float]:
    """The last request's values with this dimension alone."""
    operation, request = world.cloudwatch.calls[-1]
    assert (operation, request["Namespace"]) == ("put_metric_data", names.NAMESPACE)
    data = request["MetricData"]
    return {d["MetricName"]: d["Value"] for d in data if [of["Name"] for of in d["Dimensions"]] == [dimension]}


@pytest.mark.parametrize(("kind", "percent"), [("rabbit_stream_queue", 50), ("rabbit_quorum_queue", 900)])
def test_a_long_stream_is_not_a_full_queue(world, publish, kind, percent):
    labels = 'vhost="/",queue="events"'
    long = f"rabbitmq_detailed_queue_messages{{{labels}}} {9 * QUEUES.max_length}\n"
    info = f'rabbitmq_detailed_queue_info{{{labels},queue_type="{kind}",membership="leader"}} 1\n'
    info += INFO % ("/", "orders")
    world.loopback.on("GET /metrics/detailed", SIZES + long + info)
    publish()
    assert sent(world)[names.FULLEST_QUEUE] == percent


def test_a_virtual_host_counts_once_it_has_stayed_stopped_on_this_node(world, publish):
    counts = []
    for new in ("first", "second"):
        stopped = {"shop": NODES[0], new: NODES[0], "elsewhere": NODES[1]}
        listed = [{"name": name, "cluster_state": {node: "stopped"}} for name, node in stopped.items()]
        world.loopback.on("GET /api/vhosts", listed)
        publish()
        counts.append(sent(world)[names.STOPPED_VHOSTS])
        world.clock.sleep(60)
    assert counts == [0, 1]
    assert world.dynamodb.item(f"queues/{NODE}")["stopped_virtual_hosts"] == ["shop"]


@pytest.mark.parametrize(
    ("name", "messages", "seconds", "stuck"),
    [
        ("old", 1, 60, 1),
        ("no worker", 1, None, 1),
        ("busy", 9000, 16, 0),
        ("down", None, None, 0),
        ("mqtt-will-a", 1, 99, 0),
    ],
)
def test_dead_letters_count_only_without_progress(world, publish, name, messages, seconds, stuck):
    held = {"vhost": "/", "name": name, "messages": messages, "seconds": seconds, "sent_at": None}
    world.loopback.on("GET /api/held-dead-letters", [held])
    publish()
    assert sent(world)[names.STUCK_DEAD_LETTERS] == stuck


def test_listed_queues_are_sent_by_their_leader_and_deleted_ones_as_zero(world, publish):
    vhost = VirtualHost("shop", "quorum", QUEUES, monitored_queues=["orders", "moved", "deleted"])
    world.declare(Declarations(QUEUES, {"/": vhost}))
    consumers = 'rabbitmq_detailed_queue_consumers{vhost="/",queue="%s"} 3\n'
    world.loopback.on("GET /metrics/detailed", SIZES + consumers % "orders" + consumers % "moved")
    world.loopback.on("GET /api/queues", [queue("orders"), queue("moved", NODES[1])])
    dropped = [{"vhost": "/", "name": name, "last_hour": 9, "last_minutes": 2} for name in ("orders", "moved", "other")]
    world.loopback.on("GET /api/plugin-status", [{"dropped_messages": dropped}, {"dropped_messages": dropped}, {}])
    publish()
    data = [one for one in world.cloudwatch.calls[-1][1]["MetricData"] if len(one["Dimensions"]) == 3]
    assert [(one["Dimensions"][2]["Value"], one["MetricName"], one["Value"]) for one in data] == [
        ("orders", "QueueDepth", 34),
        ("orders", "QueueConsumers", 3),
        ("orders", "QueueDropped", 4),
        ("deleted", "QueueDepth", 0),
        ("deleted", "QueueConsumers", 0),
    ]


def test_a_node_of_a_healthy_cluster_sends_every_metric(world: World, publish: PublishMetrics) -> None:
    publish()
    world.clock.sleep(60)
    world.dynamodb.put(f"health/{NODE}", updated_at=world.clock.stamp(), instance_id=ME, write_ms=3, consul={})
    world.loopback.on("GET /metrics", TOTALS % 120 + "rabbitmq_global_messages_delivered_total 180\n")
    publish()
    own = sent(world, names.NODE)
    assert own.pop(names.LOCAL_DISK) > 0
    assert own == {
        names.RUNNING: 1,
        names.MEMORY: 75,
        names.FILE_HANDLES: 5,
        names.EFS_WRITE: 3,
        names.CONSUL_LEADER: 0,
        names.BOOT_TIME: 25,
        names.CONNECTIONS: 7,
        names.CHANNELS: 9,
        names.CONSUMERS: 6,
        names.DELIVERED: 3,
        names.READY: 30,
        names.UNACKNOWLEDGED: 4,
        names.PUBLISHED: 2,
        names.CONFIRMED: 0,
        names.DELAYED_LATE: 0.25,
        names.PROBE_FAILING: 0,
    }
    common = sent(world)
    assert own.items() < common.items()
    assert {name: common[name] for name in names.OF_CLUSTER if name in common} == {
        names.MEMORY_ALARM: 0,
        names.DISK_ALARM: 0,
        names.FULLEST_QUEUE: 50,  # by its bytes
        names.HELD: 5,
        names.WITHOUT_LEADER: 0,
        names.WITHOUT_MEMBER: 0,
        names.CRASHED: 0,
        names.STUCK_DEAD_LETTERS: 0,
        names.STOPPED_VHOSTS: 0,
        names.DEGRADED_TIME: 0,
        names.QUEUES: 4,
        names.UNFINISHED_ROTATIONS: 0,
        names.BACKUP_OVERDUE: 0,
        names.BACKUP_INCOMPLETE: 0,
        names.TASK_FAILING_TIME: 0,
        names.LOCK_TIME: 0,
    }


def test_a_node_has_at_most_55_series_and_none_named_after_a_queue(world: World, publish: PublishMetrics) -> None:
    many = "\n".join(f'rabbitmq_detailed_queue_messages{{vhost="/",queue="q{n}"}} {n}' for n in range(1000))
    world.loopback.on("GET /metrics/detailed", many)
    series = set()
    for _ in range(3):
        publish()
        world.clock.sleep(60)
    for _, request in world.cloudwatch.calls:
        for datum in request["MetricData"]:
            series.add((datum["MetricName"], *((of["Name"], of["Value"]) for of in datum["Dimensions"])))
    assert len(series) <= 55
    assert {name for name, *_ in series} == {*names.OF_NODE, *names.OF_CLUSTER}
    assert "q999" not in str(series)


def test_a_minute_of_the_clock_has_one_request(world: World, publish: PublishMetrics) -> None:
    for _ in range(int(600 / 5)):
        publish()
        world.clock.sleep(5)
    assert len(world.cloudwatch.calls) == 10


def test_the_longest_queues_are_those_of_all_nodes_that_report(world: World, publish: PublishMetrics) -> None:
    def tell(node: str, age: float, *lengths: float) -> None:
        longest = [{"vhost": "/", "name": f"{node}-{length}", "messages": length} for length in lengths]
        stamp = world.clock.now().timestamp() - age
        at = type(world.clock.now()).fromtimestamp(stamp, world.clock.now().tzinfo).isoformat()
        world.dynamodb.put(f"queues/{node}", updated_at=at, whole_at="", longest=longest)

    tell(PEERS[0], 30, 50, 3, 1)
    tell(PEERS[1], 600, 99)
    publish()
    data = world.cloudwatch.calls[-1][1]["MetricData"]
    ranks = {d["Dimensions"][1]["Value"]: d["Value"] for d in data if d["MetricName"] == names.LONGEST_QUEUE}
    assert ranks == {"1": 50, "2": 34, "3": 5, "4": 3, "5": 2}
    longest = world.dynamodb.item(f"queues/{NODE}")["longest"]
    assert [queue["name"] for queue in longest] == ["orders", "dead-letter", 'a "b"']


def test_the_time_since_the_last_healthy_state_outlives_the_agent_that_saw_it(
    world: World, publish: PublishMetrics
) -> None:
    publish()
    world.cluster_runs(NODE, PEERS[0])
    lost = [queue("orders", leader=NODES[2], online=2), queue("bills", leader=NODES[1], online=2)]
    world.loopback.on("GET /api/queues", lost)
    world.loopback.on(f"GET /api/{WITHOUT_LEADER}", status=404)  # as RabbitMQ 4.0 answers
    world.loopback.on(f"GET /api/{WITHOUT_MEMBER}", failed("orders", "bills"), status=503)
    world.clock.sleep(600)
    publish()
    common = sent(world)
    assert (common[names.DEGRADED_TIME], common[names.WITHOUT_LEADER], common[names.WITHOUT_MEMBER]) == (600, 1, 2)
    world.dynamodb.put(f"queues/{PEERS[0]}", **{**world.dynamodb.item(f"queues/{NODE}"), "id": f"queues/{PEERS[0]}"})
    world.clock.sleep(600)
    PublishMetrics(world.host())()
    assert sent(world)[names.DEGRADED_TIME] == 1200


@pytest.mark.parametrize(
    ("check", "metric"), [(WITHOUT_LEADER, names.WITHOUT_LEADER), (WITHOUT_MEMBER, names.WITHOUT_MEMBER)]
)
def test_a_queue_whose_own_processes_ended_is_seen_while_all_nodes_run(
    check: str, metric: str, world: World, publish: PublishMetrics
) -> None:
    publish()
    world.clock.sleep(60)
    world.loopback.on(f"GET /api/{check}", failed("orders"), status=503)
    publish()
    assert (sent(world)[metric], sent(world)[names.DEGRADED_TIME]) == (1, 60)


def test_the_long_list_of_all_queues_is_asked_for_only_when_something_is_wrong(
    world: World, publish: PublishMetrics
) -> None:
    publish()
    assert "GET /api/queues" not in world.loopback.calls
    world.clock.sleep(60)
    world.loopback.on(f"GET /api/{WITHOUT_LEADER}", failed("orders"), status=503)
    publish()
    assert "GET /api/queues" in world.loopback.calls


def test_a_node_judges_only_the_leaders_that_it_has(world: World, publish: PublishMetrics) -> None:
    """One whose own member has ended knows of no leader, and the queue may have one elsewhere."""
    world.loopback.on("GET /api/queues", [queue("orders", leader=NODES[1])])
    world.loopback.on(f"GET /api/{WITHOUT_LEADER}", failed("orders"), status=503)
    publish()
    assert sent(world)[names.WITHOUT_LEADER] == 0


@pytest.mark.parametrize(("others", "crashed"), [("leader", 1), ("noproc", 0)])
def test_a_crashed_queue_is_no_outage_unless_no_queue_works_on_its_node(world, publish, others, crashed):
    statuses = [{"vhost": "/", "name": "orders", "members": [{"Raft State": "noproc"}]}]
    statuses += [{"vhost": "/", "name": name, "members": [{"Raft State": others}]} for name in "abc"]
    world.loopback.on("GET /api/quorum-status", statuses)
    for check in (WITHOUT_LEADER, WITHOUT_MEMBER):
        world.loopback.on(f"GET /api/{check}", failed("orders"), status=503)
    publish()
    found = [sent(world).get(name) for name in (names.CRASHED, names.WITHOUT_LEADER, names.WITHOUT_MEMBER)]
    assert found == [crashed, 1 - crashed, 1 - crashed]
    assert (names.DEGRADED_TIME in sent(world)) == bool(crashed)


@pytest.mark.parametrize("hung", [0, 1], ids=["leader", "follower"])
def test_a_hung_member_counts_although_rabbitmqs_own_checks_pass(world, publish, hung):
    members = [{"Node Name": node, "Raft State": "follower" if n else "leader"} for n, node in enumerate(NODES)]
    stalled = [one | {"Stalled Seconds": 60 if n == hung else 50} for n, one in enumerate(members)]
    statuses = [{"vhost": "/", "name": "calm", "members": members}, {"vhost": "/", "name": "work", "members": stalled}]
    world.loopback.on("GET /api/quorum-status", statuses)
    publish()
    assert [sent(world)[name] for name in (names.CRASHED, names.WITHOUT_MEMBER)] == [1, 0]
    assert world.dynamodb.table.get(f"queues/{NODE}")["hung"] == ["work"]
    assert world.dynamodb.table.get(f"queues/{NODE}")["replace_first"] == [NODES[1]] * hung

    other = {"virtual_host": "/", "name": "calm", "type": "rabbit_quorum_queue"}
    world.loopback.on("GET /api/health/checks/node-is-quorum-critical", {"queues": [other]}, status=503)
    world.clock.sleep(60)
    publish()
    assert world.dynamodb.table.get(f"queues/{NODE}")["hung"] == [], "an old agent must wait for the other queue"


@pytest.mark.parametrize(("third", "outages"), [("follower", 0), ("unknown", 1)])
def test_a_hung_former_leader_is_an_outage_only_without_a_majority(world, publish, third, outages):
    members = [{"Node Name": node, "Raft State": "leader" if n == 1 else third} for n, node in enumerate(NODES)]
    members[0] |= {"Raft State": "leader", "Stalled Seconds": 60}
    world.loopback.on("GET /api/quorum-status", [{"vhost": "/", "name": "orders", "members": members}])
    world.loopback.on("GET /api/queues", [queue("orders", leader=NODES[0])])
    world.loopback.on(f"GET /api/{WITHOUT_LEADER}", failed("orders"), status=503)
    publish()
    assert [sent(world)[name] for name in (names.CRASHED, names.WITHOUT_LEADER)] == [1, outages]


def test_a_node_without_a_broker_says_that_it_has_none(world: World, publish: PublishMetrics) -> None:
    publish()
    world.loopback.answers.clear()
    world.clock.sleep(60)
    publish()
    own = sent(world, names.NODE)
    assert own[names.RUNNING] == 0
    assert own[names.EFS_WRITE] == 2.5
    assert names.MEMORY not in own
    assert names.WITHOUT_LEADER not in sent(world)


def test_a_write_that_fails_counts_as_the_slowest_and_an_old_report_as_none(
    world: World, publish: PublishMetrics
) -> None:
    world.dynamodb.put(f"health/{NODE}", instance_id=ME, updated_at=world.clock.stamp(), write_error="read-only")
    publish()
    assert sent(world)[names.EFS_WRITE] == 15_000
    world.clock.sleep(120)
    publish()
    assert names.EFS_WRITE not in sent(world)


def test_a_table_that_does_not_answer_costs_only_what_stands_there(world: World, publish: PublishMetrics) -> None:
    def fail(_: str) -> None:
        raise THROTTLED

    world.dynamodb.before = fail
    publish()
    own = sent(world, names.NODE)
    assert own[names.MEMORY] == 75
    assert names.BOOT_TIME not in own
    assert sent(world)[names.DEGRADED_TIME] == 0


def test_delayed_messages_count_against_their_own_cap(world: World, publish: PublishMetrics) -> None:
    world.loopback.on("GET /metrics/detailed", SIZES.replace(" 50000", " 945000"))
    publish()
    assert sent(world)[names.FULLEST_QUEUE] == 90


@pytest.mark.parametrize(("state", "value"), [("off", 0), ("pending", 0), ("passing", 0), ("failing", 1)])
def test_only_a_failing_probe_counts(world, publish, state, value):
    publish._host.probe = {"state": state}
    publish()
    assert sent(world)[names.PROBE_FAILING] == sent(world, names.NODE)[names.PROBE_FAILING] == value


@pytest.mark.parametrize(("is_request", "seconds"), [(False, 9000), (True, 0)])
def test_the_age_of_the_lock_and_of_a_hanging_task_are_sent(world, publish, is_request, seconds):
    host = publish._host
    assert host.lock.request_drain() if is_request else host.lock.acquire("replaced")
    host.task_failures.begin("names")
    world.clock.sleep(9000)
    publish()
    assert (sent(world)[names.LOCK_TIME], sent(world)[names.TASK_FAILING_TIME]) == (seconds, 9000)


def test_deleted_queues_and_those_of_the_probe_are_left_out(world, publish):
    probe = 'rabbitmq_detailed_queue_messages{vhost="rabbitmq-ec2-probe",queue="dead-letter"} 7\n'
    info = INFO % ("rabbitmq-ec2-probe", "dead-letter") + INFO % ("/", r"a \"b\"")
    world.loopback.on("GET /metrics/detailed", SIZES + probe + info)
    publish()
    assert (sent(world)[names.QUEUES], sent(world)[names.HELD]) == (1, 0)
    assert [one["name"] for one in world.dynamodb.item(f"queues/{NODE}")["longest"]] == ['a "b"']


def test_the_report_names_the_queue_behind_the_alarm(world, publish):
    publish()
    fullest = world.dynamodb.item(f"queues/{NODE}")["fullest"][0]
    assert (fullest["name"], fullest["setting"], fullest["percent"]) == ("orders", "max_length_bytes", 50)


@pytest.mark.parametrize(
    ("resource", "status", "expected"),
    [
        ("memory", 503, [1, 0, 0]),
        ("disk space", 503, [0, 1, 0]),
        ("file descriptors", 503, [0, 0, 1]),
        ("memory", 401, [None, None, 1]),
    ],
)
def test_a_failing_probe_counts_unless_a_peers_alarm_explains_it(world, publish, resource, status, expected):
    publish._host.probe = {"state": "failing"}
    world.loopback.on(f"GET /api/{RESOURCE_ALARMS}", {"alarms": [{"node": NODES[1], "resource": resource}]}, status)
    publish()
    assert [sent(world).get(name) for name in (names.MEMORY_ALARM, names.DISK_ALARM, names.PROBE_FAILING)] == expected


@pytest.mark.parametrize(("node", "used"), [(NODES[0], 100), (NODES[1], 40)])
def test_a_volume_counts_as_full_during_its_brokers_disk_alarm(world, publish, monkeypatch, node, used):
    monkeypatch.setattr(publish._host.mount, "usage", lambda: {"used_percent": 40})
    world.loopback.on(f"GET /api/{RESOURCE_ALARMS}", {"alarms": [{"node": node, "resource": "disk space"}]}, 503)
    publish()
    assert sent(world)[names.VOLUME_USED] == used


def test_a_long_queue_is_logged_when_it_changes_every_ten_minutes_and_once_when_it_is_empty(world, publish, caplog):
    caplog.set_level("INFO", "node")
    for messages in (0, 7, *[9] * 11, 0, 0):
        world.loopback.on(
            "GET /metrics/detailed", rf'rabbitmq_detailed_queue_messages{{vhost="/",queue="a\nb"}} {messages}'
        )
        publish()
        world.clock.sleep(60)

    logged = [line for line in caplog.messages if line.startswith("longest queues")]
    assert logged == [rf"longest queues: {messages} messages wait in a\nb in /" for messages in (7, 9, 9, 0)]
