"""The declaration that all protocols share: a new queue's overflow and limits, and a replica that starts too late."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from pika.exceptions import ChannelClosedByBroker

from rabbitmq_ec2.cluster.backup.definitions import export
from rabbitmq_ec2.cluster.limits import CLASSIC_QUEUES, DEAD_LETTER, QUORUM_QUEUES, policies
from rabbitmq_ec2.operations.backup.scope import Scope
from rabbitmq_ec2.operations.backup.transfer import restore_definitions
from tests.lab.plugin.values.outcomes import RefusedError
from tests.lab.plugin.values.team import Team, broker_with_all_protocols
from tests.lab.queues.test_queue_semantics import declare, depth, drain, eventually, management, send, warnings_for
from tests.lab.teams.test_team_limits import BODY, MIB, STREAM, deploy, fill, ignore, kept, names

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("declarations")]

DROP_HEAD = {"x-max-length": 3, "x-overflow": "drop-head"}
REJECT = {"x-max-length": 3, "x-overflow": "reject-publish"}
WAYS = ("amqp091", "amqp10", "http", "definitions", "restore")
NEW = ("amqp091", "amqp10", "http", "definitions")
"""The ways that create a new queue. A restore brings back an existing one."""
MOST_EXEMPTIONS = 200

SHORTEN_RAS_WAIT = """
    {ok, {_, [{abstract_code, {_, Forms}}]}} = beam_lib:chunks(code:which(ra_lib), [abstract_code]),
    Shorten = fun Shorten({integer, At, 60000}) -> {integer, At, 1000};
                  Shorten(Tuple) when is_tuple(Tuple) -> list_to_tuple(Shorten(tuple_to_list(Tuple)));
                  Shorten(List) when is_list(List) -> lists:map(Shorten, List);
                  Shorten(Other) -> Other
              end,
    Shortened = [case Form of {function, _, partition_parallel, 2, _} -> Shorten(Form); _ -> Form end || Form <- Forms],
    {ok, ra_lib, Code} = compile:forms(Shortened),
    {module, ra_lib} = code:load_binary(ra_lib, code:which(ra_lib), Code).
"""
"""Ra waits a minute for a new replica, and has no setting for that."""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with broker_with_all_protocols(tmp_path_factory.mktemp("broker"), cluster=14) as broker:
        # No sweep may make up for what a declaration has left undone.
        broker.evaluate("""
            [_, _] = [sys:suspend(Pid) || Pid <- processes(),
                                          {plugin_sweeper, init, 1} <- [proc_lib:translate_initial_call(Pid)]].""")
        yield broker


@pytest.fixture(scope="module")
def team(broker):
    return Team(broker, "shop")


@pytest.fixture
def channel(broker, team):
    with broker.channel(vhost=team.name) as channel:
        yield channel


def load(team, way, queues):
    """Imports or restores these queues, given as {name: arguments}, in one request."""
    items = [
        {"vhost": team.name, "name": name, "durable": True, "auto_delete": False, "arguments": arguments}
        for name, arguments in queues.items()
    ]
    team.operator.request("POST", "message-backup-definitions" if way == "restore" else way, {"queues": items})


def create(team, way, queue, arguments):
    if way == "restore":
        load(team, way, {queue: arguments})
        return

    with team.client(way) as client:
        client.declare_queue(queue, arguments)


def operator_policy(team, queue):
    return json.loads(team.operator.request("GET", f"queues/{team.name}/{queue}?disable_stats=true"))["operator_policy"]


def assert_rejects(channel, queue):
    confirmed = send(channel, queue, 20)
    assert 3 <= confirmed < 20
    assert drain(channel, queue) == list(range(confirmed))


def assert_drops_head(channel, queue):
    assert send(channel, queue, 20) == 20
    assert drain(channel, queue) == [17, 18, 19]


@pytest.mark.parametrize("way", WAYS)
def test_a_successor_does_not_inherit_drop_head(team, channel, way):
    queue = team.new_name()
    declare(channel, queue, DROP_HEAD)
    team.delete("queues", queue)

    create(team, way, queue, REJECT)

    assert_rejects(channel, queue)


@pytest.mark.parametrize("way", WAYS)
def test_drop_head_applies_from_the_first_message(team, channel, way):
    queue = team.new_name()
    create(team, way, queue, DROP_HEAD)
    assert_drops_head(channel, queue)


@pytest.mark.parametrize("way", ["definitions", "restore"])
def test_importing_an_existing_queue_with_another_overflow_changes_nothing(team, channel, way):
    dropping, rejecting = team.new_name(), team.new_name()
    declare(channel, dropping, DROP_HEAD)
    declare(channel, rejecting, REJECT)

    load(team, way, {dropping: REJECT, rejecting: DROP_HEAD})

    assert_drops_head(channel, dropping)
    assert_rejects(channel, rejecting)


@pytest.mark.parametrize("way", [*WAYS, "stream"])
def test_a_stream_does_not_inherit_a_lower_limit(team, channel, way):
    stream = team.new_name()
    declare(channel, stream, STREAM | {"x-max-length-bytes": MIB})
    assert operator_policy(team, stream) == f"stream-limit:{stream}"
    team.delete("queues", stream)

    create(team, way, stream, {} if way == "stream" else STREAM)

    assert operator_policy(team, stream) == "streams"


def test_at_the_limit_of_exemptions_only_a_restore_creates_a_queue_without_its_drop_head(broker):
    team = Team(broker, "full")
    broker.evaluate(f"""
        [ok = rabbit_policy:set_op(<<"full">>, <<"drop-head:", Name/binary>>, <<"^", Name/binary, "$">>,
                                   [{{<<"overflow">>, <<"drop-head">>}}], 1000, <<"quorum_queues">>, <<"test">>)
         || N <- lists:seq(2, {MOST_EXEMPTIONS}), Name <- [integer_to_binary(N)]].""")
    load(team, "restore", {"last": DROP_HEAD})

    with broker.channel(vhost=team.name) as channel:
        load(team, "restore", {"restored": DROP_HEAD})
        assert_rejects(channel, "restored")
        for way in NEW:
            with pytest.raises(RefusedError, match="already has 200 queues"):
                create(team, way, "refused", DROP_HEAD)

        create(team, "amqp091", "newest", {"x-max-length": 3})
        assert_drops_head(channel, "newest")
        assert len(names(broker, "operator-policies", team.name)) == MOST_EXEMPTIONS
        assert_drops_head(channel, "last")

        team.delete("queues", "last")
        create(team, "http", "last", REJECT)
        assert_rejects(channel, "last")


# -- Imported exemptions --


def saved(team, section, name, path="definitions"):
    """One object of an export, as a document to import."""
    exported = json.loads(team.operator.request("GET", path))
    [item] = [item for item in exported[section] if (item["vhost"], item["name"]) == (team.name, name)]
    return {section: [item]}


@pytest.mark.parametrize("path", ["definitions", "message-backup-definitions"])
def test_an_imported_exemption_does_not_apply_to_a_successor(team, channel, path):
    queue = team.new_name()
    declare(channel, queue, DROP_HEAD)
    exemption = saved(team, "parameters", f"drop-head:{queue}")
    team.delete("queues", queue)
    declare(channel, queue, REJECT)

    team.operator.request("POST", path, exemption)

    assert operator_policy(team, queue) == f"drop-head:{queue}"
    assert_rejects(channel, queue)


@pytest.mark.parametrize("arguments", [{}, {"x-max-length-bytes": 8 * MIB}])
def test_an_imported_exemption_does_not_trim_a_longer_stream(team, channel, arguments):
    stream = team.new_name()
    declare(channel, stream, STREAM | {"x-max-length-bytes": 200_000})
    exemption = saved(team, "parameters", f"stream-limit:{stream}")
    team.delete("queues", stream)
    declare(channel, stream, STREAM | {"x-stream-max-segment-size-bytes": 100_000} | arguments)
    fill(channel, stream, 10)

    team.operator.request("POST", "definitions", exemption)

    fill(channel, stream, 10)
    assert kept(channel, stream) == 20 * len(BODY)


@pytest.mark.parametrize("path", ["definitions", "definitions/raised", "message-backup-definitions"])
def test_an_import_leaves_the_clusters_operator_policies_alone(broker, path):
    def operator_policies():
        return {one["name"]: one for one in broker.api("GET", "operator-policies/raised")}

    team = Team(broker, "raised")
    deploy(broker, team.name, queues={"max_stream_bytes": MIB, "max_length": 1000}, delivery_limits={"r*": 5})
    with broker.channel(vhost=team.name) as channel:
        declare(channel, "ring", {"x-overflow": "drop-head"})
    set_policy(team, "own", {"max-length": 7}, "operator-policies")
    older = [item for name in operator_policies() for item in saved(team, "parameters", name)["parameters"]]
    deploy(broker, team.name)
    broker.evaluate("quorum_compat_overflow:reconcile([]).")
    team.delete("operator-policies", "own")
    before = operator_policies()

    team.operator.request("POST", path, {"parameters": older})

    after = operator_policies()
    assert dict(after.pop("own")["definition"]) == {"max-length": 7}
    assert after == before
    broker.api("DELETE", "vhosts/raised")


def test_a_restore_gives_an_empty_virtual_host_its_limits_back(broker):
    team = Team(broker, "empty")
    deploy(broker, team.name, queues={"max_length": 2_000_000})
    backup = saved(team, "parameters", CLASSIC_QUEUES)
    deploy(broker, team.name)

    team.operator.request("POST", "message-backup-definitions", backup)

    assert broker.api("GET", f"operator-policies/empty/{CLASSIC_QUEUES}")["definition"]["max-length"] == 2_000_000


@pytest.mark.parametrize(("path", "default"), [("definitions", "quorum"), ("message-backup-definitions", "classic")])
def test_an_import_does_not_make_classic_the_default_type(broker, team, path, default):
    """The form in which RabbitMQ exports a queue that was declared without arguments."""
    vhost = team.new_name()
    vhosts = [{"name": vhost, "metadata": {"description": "", "tags": [], "default_queue_type": "classic"}}]
    orders = {"name": "orders", "vhost": vhost, "durable": True, "auto_delete": False}
    for _ in range(2):  # it is new, and then it exists
        team.operator.request("POST", path, {"vhosts": vhosts})
    team.operator.request("POST", path, {"queues": [orders | {"arguments": {"x-queue-type": "classic"}}]})

    broker.api("PUT", f"queues/{vhost}/orders", {"durable": True})
    with broker.channel(vhost=vhost) as channel:
        declare(channel, "orders")
        declare(channel, "new")
        with pytest.raises(ChannelClosedByBroker, match="inequivalent arg 'x-queue-type'"):
            declare(channel, "orders", {"x-queue-type": "quorum"})

    types = {one["name"]: one["type"] for one in broker.api("GET", f"queues/{vhost}?disable_stats=true")}
    assert types == {"orders": "classic", "new": default}


def test_an_inspection_copy_has_no_limit_that_a_policy_has_replaced(broker, team, channel):
    stream = team.new_name()
    declare(channel, stream, STREAM | {"x-max-length-bytes": 200_000, "x-stream-max-segment-size-bytes": 100_000})
    set_policy(team, stream, {"max-length-bytes": 8 * MIB})
    copy = Scope(team.name, (stream,), into="inspected").select(export(management(broker))[1])

    assert restore_definitions(management(broker), copy, ignore) == []

    with broker.channel(vhost="inspected") as inspected:
        fill(inspected, stream, 20)
        assert kept(inspected, stream) == 20 * len(BODY)


# -- Which queues drop their oldest messages --


def spilling(channel, queue):
    """Declares QUEUE.spill, and returns the arguments of a queue of length 3 that dead-letters to it."""
    declare(channel, f"{queue}.spill")
    return {"x-max-length": 3, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{queue}.spill"}


def set_policy(team, queue, arguments, kind="policies"):
    definition = {key.removeprefix("x-"): value for key, value in arguments.items()}
    policy = {"pattern": f"^{queue}$", "apply-to": "queues", "priority": 5, "definition": definition}
    team.operator.request("PUT", f"{kind}/{team.name}/{queue}", policy)


def assert_dead_letters_overflow(channel, queue):
    assert_drops_head(channel, queue)
    eventually(lambda: depth(channel, f"{queue}.spill") == 17)
    assert drain(channel, f"{queue}.spill") == list(range(17))


def adopt(broker):
    broker.evaluate("quorum_compat_marks:adopt().")


def overflow(team, queue):
    """Of the quorum queue's state machine."""
    return team.broker.evaluate(f"""
        {{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{team.name}">>, queue, <<"{queue}">>)),
        rabbit_quorum_queue:policy_changed(Q),
        {{ok, #{{config := #{{overflow_strategy := Overflow}}}}}} = quorum_compat_queue:query(Q, overview),
        Overflow.""")


@pytest.mark.parametrize(("way", "kind"), [*((way, "quorum") for way in NEW), ("amqp091", "classic")])
def test_a_queue_that_asks_for_it_keeps_the_newest_messages(team, channel, way, kind):
    queue = team.new_name()
    arguments = {"x-max-length": 3, "x-queue-type": kind}
    create(team, way, queue, arguments)
    declare(channel, queue, arguments)
    assert_drops_head(channel, queue)


def test_a_temporary_queue_with_a_limit_keeps_the_newest_messages(channel):
    queue = channel.queue_declare("", exclusive=True, arguments={"x-max-length": 3}).method.queue
    assert_drops_head(channel, queue)


@pytest.mark.parametrize("kind", ["quorum", "classic"])
@pytest.mark.parametrize("policy_is_first", [True, False])
def test_a_policys_drop_head_applies(team, channel, kind, policy_is_first):
    queue = team.new_name()
    steps = [
        lambda: set_policy(team, queue, {"max-length": 3, "overflow": "drop-head"}),
        lambda: declare(channel, queue, {"x-queue-type": kind}),
    ]
    for step in steps if policy_is_first else reversed(steps):
        step()

    assert_drops_head(channel, queue)


@pytest.mark.parametrize(
    ("arguments", "policy"),
    [({}, {"max-length": 3}), ({"x-max-length": 10**9}, {"max-length": 3}), ({"x-max-length": 3}, REJECT)],
)
def test_a_limit_that_does_not_ask_for_it_drops_nothing(team, channel, arguments, policy):
    queue = team.new_name()
    set_policy(team, queue, policy)
    declare(channel, queue, arguments)
    assert_rejects(channel, queue)


@pytest.mark.parametrize("way", ["argument", "policy"])
def test_a_limit_and_an_exchange_make_only_a_classic_queue_drop_its_head(team, channel, way):
    for kind, check in (("quorum", assert_rejects), ("classic", assert_dead_letters_overflow)):
        queue = team.new_name()
        settings = spilling(channel, queue)
        if way == "policy":
            set_policy(team, queue, settings)
        declare(channel, queue, {"x-queue-type": kind} | (settings if way == "argument" else {}))
        check(channel, queue)


def test_a_policys_drop_head_waits_until_the_held_letters_are_delivered(team, channel):
    queue = team.new_name()
    declare(channel, f"{queue}.spill", REJECT | {"x-queue-type": "classic"})
    route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{queue}.spill"}
    declare(channel, queue, route | {"x-message-ttl": 0})
    send(channel, queue, 6)
    eventually(lambda: depth(channel, f"{queue}.spill") == 3)

    set_policy(team, queue, {"overflow": "drop-head"})
    assert overflow(team, queue) == "reject_publish"

    assert drain(channel, f"{queue}.spill") == [0, 1, 2]
    eventually(lambda: depth(channel, f"{queue}.spill") == 3)
    assert overflow(team, queue) == "drop_head"


def test_a_queue_of_an_earlier_release_keeps_its_backlog(broker, team, channel):
    limited, ring = team.new_name(), team.new_name()
    create(team, "restore", limited, {"x-max-length": 3})
    create(team, "restore", ring, {})
    send(channel, ring, 20)
    set_policy(team, ring, {"max-length": 3, "overflow": "drop-head"})

    adopt(broker)
    assert overflow(team, ring) == overflow(team, limited) == "reject_publish"
    eventually(lambda: "asks for overflow drop-head" in warnings_for(broker, ring))
    assert drain(channel, ring) == list(range(20))

    adopt(broker)
    assert (overflow(team, ring), overflow(team, limited)) == ("drop_head", "reject_publish")
    assert_drops_head(channel, ring)
    assert "asks for overflow" not in warnings_for(broker, ring)


def test_a_queue_that_has_refused_for_a_while_keeps_its_excess(team, channel):
    """The policy stands in for a rollback: under a leader of release 0.13, this queue refuses too."""
    queue = team.new_name()
    declare(channel, queue, {"x-max-length": 3})
    set_policy(team, queue, {"overflow": "reject-publish"})
    assert send(channel, queue, 4) == 4

    team.delete("policies", queue)

    assert overflow(team, queue) == "reject_publish"
    assert drain(channel, queue) == list(range(4))
    assert overflow(team, queue) == "drop_head"
    assert_drops_head(channel, queue)


@pytest.mark.parametrize(("held", "expected"), [(3, '[<<"drop-head">>]'), (4, "[]")])
def test_a_leader_that_does_not_answer_drops_only_if_it_had_no_excess(team, channel, held, expected):
    queue = team.new_name()
    declare(channel, queue, {"x-max-length": 3})
    set_policy(team, queue, {"overflow": "reject-publish"})
    assert send(channel, queue, held) == held
    team.delete("policies", queue)
    channel.connection.sleep(6)  # it updates its statistics

    found = team.broker.evaluate(f"""
        {{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{team.name}">>, queue, <<"{queue}">>)),
        sys:suspend(amqqueue:get_pid(Q)),
        try quorum_compat_maxlen:overflow(Q) after sys:resume(amqqueue:get_pid(Q)) end.""")

    assert found == expected


@pytest.mark.parametrize("kind", ["quorum", "classic"])
@pytest.mark.parametrize("target", ["missing", "unbound", "no queue", "itself"])
def test_overflow_without_a_route_is_kept(team, channel, kind, target):
    queue = team.new_name()
    exchange = {"missing": "missing", "unbound": "amq.direct"}.get(target, "")
    key = queue if target == "itself" else "nowhere"
    route = {"x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": key}
    declare(channel, queue, {"x-queue-type": kind} | DROP_HEAD | route)
    channel.queue_purge(DEAD_LETTER)

    assert_drops_head(channel, queue)

    eventually(lambda: depth(channel, DEAD_LETTER) == 17)
    assert drain(channel, DEAD_LETTER) == list(range(17))


@pytest.mark.parametrize("kind", ["quorum", "classic"])
def test_an_exchange_that_is_declared_after_its_queue_gets_the_overflow_at_once(team, channel, kind):
    queue = team.new_name()
    declare(
        channel, queue, spilling(channel, queue) | DROP_HEAD | {"x-queue-type": kind, "x-dead-letter-exchange": queue}
    )
    channel.exchange_declare(queue, "fanout")
    channel.queue_bind(f"{queue}.spill", queue)
    assert_dead_letters_overflow(channel, queue)


@pytest.mark.parametrize("kind", ["policies", "operator-policies"])
@pytest.mark.parametrize("queue_type", ["quorum", "classic"])
def test_a_policy_that_asks_for_nacks_gets_them(team, channel, queue_type, kind):
    queue = team.new_name()
    declare(channel, queue, {"x-queue-type": queue_type, "x-max-length": 3})
    set_policy(team, queue, {"overflow": "reject-publish"}, kind)
    assert_rejects(channel, queue)


@pytest.mark.parametrize("policy_is_first", [True, False])
@pytest.mark.parametrize("merged", [{}, policies()[QUORUM_QUEUES]["definition"]], ids=["by hand", "deployed"])
def test_a_policys_limit_alone_does_not_end_at_least_once_dead_lettering(team, channel, merged, policy_is_first):
    queue = team.new_name()
    steps = [
        lambda: set_policy(team, queue, {"max-length": 3} | merged),
        lambda: declare(channel, queue, {"x-dead-letter-exchange": "amq.direct"}),
    ]
    for step in steps if policy_is_first else reversed(steps):
        step()

    assert_rejects(channel, queue)


@pytest.mark.parametrize(
    ("way", "check"), [("amqp091", assert_drops_head), ("restore", assert_rejects)], ids=["new", "older"]
)
def test_a_restored_queue_keeps_its_overflow(broker, team, channel, way, check):
    queue = team.new_name()
    create(team, way, queue, {"x-max-length": 3})
    adopt(broker)
    backup = saved(team, "queues", queue, "message-backup-definitions")
    team.delete("queues", queue)

    team.operator.request("POST", "message-backup-definitions", backup)

    check(channel, queue)


@pytest.mark.parametrize("way", NEW)
def test_reject_publish_dlx_is_refused_with_the_alternatives(team, channel, way):
    queue = team.new_name()
    arguments = spilling(channel, queue) | {"x-overflow": "reject-publish-dlx"}
    with pytest.raises(RefusedError, match=r"leave it out .* or use reject-publish .* or x-queue-type classic"):
        create(team, way, queue, arguments)

    create(team, "restore", queue, arguments)
    create(team, way, queue, arguments | {"x-queue-type": "quorum"})
    assert_rejects(channel, queue)


def test_a_classic_queue_dead_letters_what_it_refuses(team, channel):
    queue = team.new_name()
    declare(channel, queue, spilling(channel, queue) | {"x-overflow": "reject-publish-dlx", "x-queue-type": "classic"})
    assert send(channel, queue, 20) == 3
    eventually(lambda: depth(channel, f"{queue}.spill") == 17)


# -- Streams above the limit --


@pytest.fixture(scope="module")
def short(broker):
    team = Team(broker, "short")
    deploy(broker, team.name, queues={"max_stream_bytes": MIB})
    return team


@pytest.mark.parametrize("way", NEW)
def test_a_stream_above_the_limit_is_refused_unless_it_existed(short, way):
    stream, arguments = short.new_name(), STREAM | {"x-max-length-bytes": MIB + 1}
    with pytest.raises(RefusedError, match=rf"asks for {MIB + 1} bytes, .* keep {MIB}; .* queues\.max_stream_bytes"):
        create(short, way, stream, arguments)

    create(short, "restore", stream, arguments)
    create(short, way, stream, arguments)
    create(short, way, short.new_name(), STREAM | {"x-max-length-bytes": MIB})


@pytest.mark.parametrize("way", NEW)
def test_a_stream_with_an_age_is_refused_until_it_has_a_size(short, way):
    stream, arguments = short.new_name(), STREAM | {"x-max-age": "30D"}
    with pytest.raises(RefusedError, match=f"may keep only {MIB} bytes; set max-length-bytes in a policy for it"):
        create(short, way, stream, arguments)

    set_policy(short, stream, {"max-age": "30D"})
    with pytest.raises(RefusedError, match=f"set max-length-bytes in policy {stream}"):
        create(short, way, stream, STREAM)

    set_policy(short, stream, {"max-length-bytes": MIB})
    create(short, way, stream, arguments)
    create(short, way, short.new_name(), arguments | {"x-max-length-bytes": MIB})
    create(short, "restore", short.new_name(), arguments)


def test_a_streams_policies_count_when_it_is_declared(short):
    stream = short.new_name()
    set_policy(short, stream, {"max-length-bytes": 2 * MIB})
    with pytest.raises(RefusedError, match=f"max-length-bytes in policy {stream} asks for {2 * MIB}"):
        create(short, "amqp091", stream, STREAM)

    set_policy(short, stream, {"max-length-bytes": 2 * MIB}, "operator-policies")
    create(short, "amqp091", stream, STREAM)


@pytest.fixture(scope="module")
def impatient(broker):
    """It stays so, and its tests come last."""
    broker.evaluate(SHORTEN_RAS_WAIT)
    return broker


@pytest.mark.expects_crash(process="ra_server_sup", reason="reason: killed")
@pytest.mark.parametrize("protocol", ["amqp091", "amqp10"])
def test_a_client_keeps_working_after_its_slow_declaration_was_repeated(impatient, team, channel, protocol):
    queue = team.new_name()
    log = impatient.root / "srv/1/output"

    with team.client(protocol) as client, ThreadPoolExecutor(1) as pool:
        impatient.evaluate("sys:suspend(ra_log_segment_writer).")  # a new replica waits for it
        declaration = pool.submit(client.declare_queue, queue, {})
        try:
            eventually(lambda: f"Stopping the replica {team.name}_{queue}" in log.read_text())
        finally:
            impatient.evaluate("sys:resume(ra_log_segment_writer).")
        declaration.result()

        client.produce("", queue, b"1", {})

    assert depth(channel, queue) == 1
