"""Ra names a quorum queue VHOST_QUEUE. The queue that has such a name keeps it, with its messages."""

import itertools
import re
import time
import urllib.error
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker

from tests.lab.plugin.values.outcomes import BrokenError, RefusedError
from tests.lab.plugin.values.team import Team, broker_with_all_protocols
from tests.lab.queues.test_queue_semantics import declare, drain, eventually, send
from tests.lab.support.brokers import NAME, broker_image, plain_brokers, quoted

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("names")]

TAKEN = "choose another name: .* already has the internal name"
DELAYED = {"exchange_type": "x-delayed-message", "durable": True, "arguments": {"x-delayed-type": "fanout"}}
NUMBERS = itertools.count()

REPLICAS = "[erpc:call(N, ra_directory, uid_of, [quorum_queues, '%s']) || N <- lists:sort([node() | nodes()])]."
EACH = "[ok = ra:%s(quorum_queues, {'%s', N}) || N <- lists:sublist(lists:sort([node() | nodes()]), %d)]."
DELETE_RECORD = """
{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"%s">>, queue, <<"%s">>)),
ok = rabbit_amqqueue:internal_delete(Q, <<"test">>).
"""
SHARE_WITH_A_DELAY_QUEUE = """
{ok, Team} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"SHOP">>, queue, <<"eu_amq.delayed.gone">>)),
Name = rabbit_misc:r(<<"SHOP_eu">>, queue, <<"amq.delayed.gone">>),
Q = amqqueue:new(Name, amqqueue:get_pid(Team), true, false, none, [], <<"SHOP_eu">>, #{}, rabbit_quorum_queue),
ok = rabbit_db_queue:set(amqqueue:set_type_state(Q, amqqueue:get_type_state(Team))),
delayed_exchange_queue:remove_if_unused(Name).
"""
"""As release 0.5 could leave it, for an exchange that has been deleted since."""
CHANGE_RECORDED_ID = """
rabbit_amqqueue:update(rabbit_misc:r(<<"%s">>, queue, <<"%s">>), fun(Q) ->
    #{nodes := Ids} = State = amqqueue:get_type_state(Q),
    amqqueue:set_type_state(Q, State#{nodes := Ids#{node() := <<"ANOTHER">>}})
end).
"""


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("brokers"), count=3, cluster=70) as brokers:
        yield brokers


@pytest.fixture
def shop(brokers):
    """A new virtual host, beside one with the suffix `_eu`."""
    name = f"shop{next(NUMBERS)}"
    for vhost in (name, f"{name}_eu"):
        brokers.api("PUT", f"vhosts/{vhost}", {})
    return name


def fill(brokers, vhost, queue):
    with brokers.channel(vhost=vhost) as channel:
        declare(channel, queue)
        assert send(channel, queue, 20) == 20


def assert_kept(brokers, vhost, queue):
    with brokers.channel(vhost=vhost) as channel:
        assert send(channel, queue) == 1
        assert drain(channel, queue) == [*range(20), 0]


def plugins_names(brokers):
    """The registered names of the plugin's running processes that a queue could have too."""
    found = brokers.evaluate(f"""
        [Name || Name <- registered(), lists:member($_, atom_to_list(Name)), Pid <- [whereis(Name)], is_pid(Pid),
                 application:get_application(Pid) =:= {{ok, {NAME}}}].
    """)
    return re.findall(r"\w+", found)


def assert_refused(brokers, vhost, queue):
    with brokers.channel(2, vhost=vhost) as channel, pytest.raises(ChannelClosedByBroker, match=TAKEN):
        declare(channel, queue)
    assert queue not in [one["name"] for one in brokers.api("GET", f"queues/{quoted(vhost)}?disable_stats=true")]


@pytest.mark.parametrize("stopped", [0, 1, 2, 3])
def test_the_queue_that_has_the_name_is_untouched(brokers, shop, stopped):
    internal = f"{shop}_eu_orders"
    fill(brokers, f"{shop}_eu", "orders")
    before = brokers.evaluate(REPLICAS % internal)
    brokers.evaluate(EACH % ("stop_server", internal, stopped))
    assert_refused(brokers, shop, "eu_orders")
    assert brokers.evaluate(REPLICAS % internal) == before
    brokers.evaluate(EACH % ("restart_server", internal, stopped))
    assert_kept(brokers, f"{shop}_eu", "orders")


@pytest.mark.parametrize(("vhost", "queue", "other"), [("%2F", "a", "a"), ("%2F_eu", "b", "eu_b")])
def test_the_default_virtual_host_counts_under_its_escaped_name(brokers, vhost, queue, other):
    brokers.api("PUT", f"vhosts/{quoted(vhost)}", {})
    fill(brokers, "/", other)
    assert_refused(brokers, vhost, queue)
    assert_kept(brokers, "/", other)


def test_a_name_is_free_beside_other_queue_types_and_after_a_deletion(brokers, shop):
    with brokers.channel(vhost=shop) as first, brokers.channel(2, vhost=f"{shop}_eu") as second:
        for kind in ("classic", "stream"):
            declare(first, f"eu_{kind}", {"x-queue-type": kind})
            declare(second, kind)
            declare(first, f"eu_{kind}2")
            declare(second, f"{kind}2", {"x-queue-type": kind})
        declare(first, "eu_orders")
        first.queue_delete("eu_orders")
    fill(brokers, f"{shop}_eu", "orders")
    assert_kept(brokers, f"{shop}_eu", "orders")


def test_one_of_two_simultaneous_declarations_wins(brokers, shop):
    def wins(number, vhost, queue):
        with brokers.channel(number, vhost=vhost) as channel:
            try:
                declare(channel, queue)
            except ChannelClosedByBroker:
                return False
            return send(channel, queue) == 1

    with ThreadPoolExecutor(2) as pool:
        for n in range(8):
            assert sorted(pool.map(wins, (1, 2), (shop, f"{shop}_eu"), (f"eu_{n}", f"{n}"))) == [False, True]


def test_many_clients_can_declare_one_new_queue_together(brokers, shop):
    def declared(number):
        with brokers.channel(1 + number % 3, vhost=f"{shop}_eu") as channel:
            return declare(channel, "orders").queue

    with ThreadPoolExecutor(12) as pool:
        assert list(pool.map(declared, range(12))) == ["orders"] * 12


def test_a_delayed_exchange_keeps_its_queue(brokers, shop):
    with brokers.channel(vhost=f"{shop}_eu") as channel:
        channel.exchange_declare("later", **DELAYED)
        declare(channel, "due")
        channel.queue_bind("due", "later")
        channel.basic_publish("later", "", b"kept", pika.BasicProperties(headers={"x-delay": 2000}))
        assert_refused(brokers, shop, "eu_amq.delayed.later")
        assert next(channel.consume("due", inactivity_timeout=20))[2] == b"kept"


def test_a_delayed_exchange_takes_no_teams_queue_and_the_status_says_so(brokers, shop):
    fill(brokers, shop, "eu_amq.delayed.later")
    with brokers.channel(vhost=f"{shop}_eu") as channel, pytest.raises(ChannelClosedByBroker, match=TAKEN):
        channel.exchange_declare("later", **DELAYED)
    with pytest.raises(urllib.error.HTTPError, match="404"):
        brokers.api("GET", f"exchanges/{shop}_eu/later")
    problems = [one["problem"] or "" for one in brokers.api("GET", "plugin-status")]
    assert any(f"'later' in vhost '{shop}_eu' cannot get its queue" in problem for problem in problems)
    assert_kept(brokers, shop, "eu_amq.delayed.later")


def test_a_delay_queue_neither_deletes_nor_consumes_a_queue_whose_name_it_shares(brokers, shop):
    with brokers.channel(vhost=shop) as channel:
        declare(channel, "eu_amq.delayed.gone")
    assert brokers.evaluate(SHARE_WITH_A_DELAY_QUEUE.replace("SHOP", shop)) == "kept"
    fill(brokers, shop, "eu_amq.delayed.gone")
    time.sleep(3)  # a delay worker would have dropped the messages by now
    assert_kept(brokers, shop, "eu_amq.delayed.gone")


@pytest.mark.drill
def test_a_stopped_replica_is_restarted_only_if_it_is_the_queues_own(brokers, shop):
    for queue in ("foreign", "own"):
        fill(brokers, shop, queue)
        brokers.evaluate(EACH % ("stop_server", f"{shop}_{queue}", 1))
    brokers.evaluate(CHANGE_RECORDED_ID % (shop, "foreign"))
    eventually(lambda: time.sleep(2) or brokers.evaluate(f"is_pid(whereis({shop}_own)).") == "true", 90)
    assert brokers.evaluate(f"timer:sleep(2000), whereis({shop}_foreign).") == "undefined"


def test_a_replica_without_a_queue_gives_up_the_name_and_keeps_its_files(brokers, shop):
    fill(brokers, shop, "stray")
    directory = f"ra_env:server_data_dir(quorum_queues, ra_directory:uid_of(quorum_queues, {shop}_stray))"
    files = brokers.evaluate(f"unicode:characters_to_list({directory}).").strip('"')
    brokers.evaluate(DELETE_RECORD % (shop, "stray"))
    fill(brokers, shop, "stray")
    assert_kept(brokers, shop, "stray")
    assert (brokers.root / files.lstrip("/") / "config").exists()


@pytest.mark.parametrize(("vhost", "queue"), [("rabbitmq", "metadata"), ("ra", "log_meta")])
def test_a_process_of_the_broker_keeps_its_name(brokers, vhost, queue):
    brokers.api("PUT", f"vhosts/{vhost}", {})
    process = f"{{whereis({vhost}_{queue}), ra_leaderboard:lookup_leader(rabbitmq_metadata)}}."
    before = brokers.evaluate(process)
    assert_refused(brokers, vhost, queue)
    assert brokers.evaluate(process) == before


def test_a_queue_leaves_every_name_of_the_plugin_free(brokers):
    """Also while a part is off or paused, which could otherwise never start again."""
    names = set(plugins_names(brokers))
    brokers.evaluate("[supervisor2:terminate_child({plugin_parts, N}, budgets) || N <- [node() | nodes()]].")

    try:
        for name in sorted(names):
            vhost, _, queue = name.partition("_")
            brokers.api("PUT", f"vhosts/{vhost}", {})
            fill(brokers, vhost, queue)
            assert_kept(brokers, vhost, queue)
        replicas = brokers.evaluate("[Name || {Name, _} <- ra_directory:list_registered(quorum_queues)].")
    finally:
        started = brokers.evaluate(
            "[element(1, supervisor2:restart_child({plugin_parts, N}, budgets)) || N <- [node() | nodes()]]."
        )

    assert names.isdisjoint(re.findall(r"\w+", replicas))
    assert started == "[ok,ok,ok]"


def test_every_protocol_is_refused(tmp_path):
    with broker_with_all_protocols(tmp_path, 71) as broker:
        team, session = Team(broker, "shop_eu"), "mqtt-subscription-meterqos1"
        broker.api("PUT", "vhosts/shop", {})
        for queue in ("orders", session):
            fill(broker, "shop", f"eu_{queue}")
        for protocol in ("amqp091", "amqp10", "stomp", "http", "definitions"):
            with pytest.raises(RefusedError, match="choose another name"), team.client(protocol) as client:
                client.declare_queue("orders", {})
        with team.client("mqtt", client_id="meter") as client, pytest.raises(BrokenError, match="0x80"):
            client.listen("state", {}, qos=1)  # MQTT has no text for the reason
        for queue in ("orders", session):
            assert_kept(broker, "shop", f"eu_{queue}")


def test_no_process_that_is_newer_than_release_0_13_takes_a_queues_name(brokers):
    """An upgraded cluster may already have the queue `log` in the virtual host `audit`."""
    earlier = "delayed_exchange_manager|plugin_part.*|quorum_(failover|repair)|vhost_budget"
    earlier += "|safeguard_(dead_letters|reconnects|watchdog)|temporary_queues_(absent|returned)"

    brokers.evaluate("quorum_progress:stalled_seconds().")  # starts its process
    names = plugins_names(brokers)
    assert "vhost_budget" in names
    assert [name for name in names if not re.fullmatch(earlier, name)] == []
