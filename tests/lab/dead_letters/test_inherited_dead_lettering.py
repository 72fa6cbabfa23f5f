"""A policy from the management UI that names no dead-letter exchange leaves a queue the cluster's dead-lettering."""

import json
import time
from contextlib import nullcontext
from types import SimpleNamespace
from uuid import uuid4

import pytest
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.cluster import held_dead_letters as held_module
from rabbitmq_ec2.cluster import limits
from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.errors import Rejected
from rabbitmq_ec2.cluster.held_dead_letters import Change, held_dead_letters, require_kept
from rabbitmq_ec2.cluster.inheritance import is_inherited
from rabbitmq_ec2.cluster.limits import DEAD_LETTER, FILTER, QUORUM_QUEUES
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from rabbitmq_ec2.operations.dead_letters import commands
from rabbitmq_ec2.operations.status import queue_warnings
from tests.lab.dead_letters.test_held_dead_letters import declare_blocked
from tests.lab.ordinary_applications import queue
from tests.lab.queues.test_queue_semantics import depth, drain, eventually, management, send
from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = pytest.mark.lab

CAPS = Queues(10**6, 10**9, 20, 1000)
UNRELATED = {"max-length": 50_000}
TEN = list(range(10))


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("brokers"), count=1, cluster=15) as brokers:
        eventually(lambda: is_inherited(management(brokers)))
        yield brokers


class Team:
    """A virtual host, at first without the agent's policies."""

    def __init__(self, broker, vhost, channel):
        self.broker = broker
        self.vhost = vhost
        self.channel = channel

    def reconcile(self):
        run = Run(management(self.broker), Declarations(CAPS))
        ReconcileLimits().hold(run)
        assert run.problems == []

    def put(self, name, policy):
        self.broker.api("PUT", f"policies/{self.vhost}/{name}", policy)

    def reject(self, name):
        assert send(self.channel, name, 10) == 10
        for _ in TEN:
            self.channel.basic_reject(self.channel.basic_get(name)[0].delivery_tag, requeue=False)

    def received(self, name):
        eventually(lambda: depth(self.channel, name) == 10)
        return sorted(drain(self.channel, name))

    def held(self):
        return {one.name: one.messages for one in held_dead_letters(management(self.broker), self.vhost)}

    def handler(self, name):
        """How the queue's state machine dead-letters."""
        return self.broker.evaluate(
            f'{{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{self.vhost}">>, queue, <<"{name}">>)),'
            "{ok, #{config := #{dead_letter_handler := H}}} = quorum_compat_queue:query(Q, overview),"
            "case H of {Kind, _} -> Kind; _ -> H end."
        )


@pytest.fixture
def new_team(broker):
    vhost = uuid4().hex
    broker.api("PUT", f"vhosts/{vhost}", {})
    with broker.channel(vhost=vhost) as channel:
        yield Team(broker, vhost, channel)
    broker.api("DELETE", f"vhosts/{vhost}")


@pytest.fixture
def team(new_team):
    new_team.reconcile()
    return new_team


def policy(definition, pattern="^jobs", priority=0):
    return {"pattern": pattern, "apply-to": "queues", "priority": priority, "definition": definition}


def test_a_worker_that_keeps_restarting_loses_no_message(team):
    team.put("ui", policy(UNRELATED))
    queue(team.channel, "jobs")
    assert send(team.channel, "jobs", 10) == 10

    for _ in range(CAPS.delivery_limit + 1):
        eventually(lambda: depth(team.channel, "jobs") == 10)
        with team.channel.connection.channel() as worker:
            assert all(worker.basic_get("jobs")[0] for _ in TEN)

    assert team.received(DEAD_LETTER) == TEN


@pytest.mark.parametrize(
    ("definition", "priority", "handler"),
    [
        (UNRELATED, 2 * limits.ABOVE_TEAMS, "at_least_once"),
        ({"dead-letter-routing-key": "other"}, 0, "at_least_once"),
        ({"dead-letter-strategy": "at-least-once"}, 0, "at_least_once"),
        ({"dead-letter-strategy": "at-most-once"}, 0, "at_most_once"),
    ],
)
def test_a_policy_replaces_only_the_keys_that_it_sets(team, definition, priority, handler):
    team.put("ui", policy(definition, priority=priority))
    queue(team.channel, "jobs")
    team.reject("jobs")

    assert team.received(DEAD_LETTER) == TEN
    assert team.handler("jobs") == handler


def test_the_list_of_dead_letters_names_the_policy_only_where_nothing_is_inherited(team, monkeypatch):
    def hiding():
        return json.loads(CliRunner().invoke(app, ["dead-letters", "list", "--json"]).stdout)["hiding"]

    api = management(team.broker)
    monkeypatch.setattr(commands, "log_in", lambda *_: SimpleNamespace(vhost=None, broker=api))
    monkeypatch.setattr(commands, "_waiting", lambda *_: {"queue": "", "waiting": 0})
    team.put("ui", policy(UNRELATED))
    assert hiding() == []

    monkeypatch.setattr(api, "plugin_status", list)  # as on RabbitMQ 4.2
    assert hiding() == [{"vhost": team.vhost, "policy": "ui"}]


def test_expired_messages_are_still_discarded(team):
    team.put("ui", policy({"message-ttl": 0}))
    queue(team.channel, "jobs")
    send(team.channel, "jobs", 10)

    eventually(lambda: not depth(team.channel, "jobs") and not team.held())
    assert depth(team.channel, DEAD_LETTER) == 0


def test_a_policy_with_its_own_exchange_inherits_nothing(team):
    queue(team.channel, "own")
    team.put("ui", policy({"dead-letter-exchange": "", "dead-letter-routing-key": "own"}))
    queue(team.channel, "jobs")
    team.reject("jobs")

    assert team.received("own") == TEN
    assert team.handler("jobs") == "at_most_once"


@pytest.mark.parametrize(
    ("before", "handler"), [({"dead-letter-strategy": "at-most-once"}, "at_most_once"), (UNRELATED, "at_least_once")]
)
def test_a_queue_of_an_earlier_release_keeps_its_strategy_until_it_is_adopted(team, before, handler):
    sweepers = "[sys:%s(P) || P <- processes(), {plugin_sweeper, init, 1} <- [proc_lib:translate_initial_call(P)]]."
    team.broker.evaluate(sweepers % "suspend")
    team.put("ui", policy(before))
    queue(team.channel, "jobs", dead_letter_exchange="missing")
    team.broker.evaluate(
        f'rabbit_amqqueue:update(rabbit_misc:r(<<"{team.vhost}">>, queue, <<"jobs">>),'
        " fun(Q) -> amqqueue:set_options(Q, maps:with([user], amqqueue:get_options(Q))) end)."
    )

    team.put("ui", policy({"max-length": 99}))
    found = team.handler("jobs")
    team.broker.evaluate(sweepers % "resume")
    assert found == handler

    eventually(lambda: team.handler("jobs") == "at_least_once")


def test_nothing_is_inherited_where_dead_lettering_is_off(team):
    team.put(QUORUM_QUEUES, limits.policies(keep=False)[QUORUM_QUEUES])
    team.put("ui", policy(UNRELATED))
    queue(team.channel, "jobs")
    queue(team.channel, "jobs.own", dead_letter_exchange="missing")

    assert (team.handler("jobs"), team.handler("jobs.own")) == ("undefined", "at_most_once")


def test_the_clusters_own_queues_and_classic_queues_inherit_nothing(team):
    team.put("ui", policy(UNRELATED, ".*", 2 * limits.ABOVE_TEAMS))
    team.channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
    queue(team.channel, "classic", queue_type="classic")
    queue(team.channel, "jobs")

    exchanges = team.broker.evaluate(
        '[{binary_to_list(element(4, amqqueue:get_name(Q))), X} || Q <- rabbit_amqqueue:list(<<"' + team.vhost + '">>),'
        ' X <- [rabbit_queue_type_util:args_policy_lookup(<<"dead-letter-exchange">>, fun min/2, Q)], X =/= undefined].'
    )
    names = [one["name"] for one in team.broker.api("GET", f"queues/{team.vhost}?disable_stats=true")]
    assert any(name.startswith(limits.DELAYED) for name in names)
    assert exchanges == f'[{{"jobs",<<"{FILTER}">>}}]'


def test_a_queue_of_a_new_virtual_host_holds_nothing_back_and_inherits_once_the_agent_has_been_there(new_team):
    new_team.put("ui", policy(UNRELATED))
    queue(new_team.channel, "jobs")
    queue(new_team.channel, "jobs.own", dead_letter_exchange="missing")
    assert new_team.handler("jobs") == "undefined"

    new_team.reconcile()
    eventually(lambda: new_team.handler("jobs") == new_team.handler("jobs.own") == "at_least_once")
    new_team.reject("jobs")
    assert new_team.received(DEAD_LETTER) == TEN


def test_letters_wait_while_the_dead_letter_queue_is_missing_and_status_names_them(team, monkeypatch):
    monkeypatch.setattr(queue_warnings, "STUCK_SECONDS", 0)
    team.put("ui", policy(UNRELATED))
    queue(team.channel, "jobs")
    team.channel.exchange_delete(FILTER)
    team.channel.queue_delete(DEAD_LETTER)
    team.reject("jobs")

    expected = f"queue jobs in {team.vhost}: 10 dead letters are waiting. Their target (exchange '{FILTER}') is"
    eventually(
        lambda: any(line.startswith(expected) for line in queue_warnings.queue_warnings(management(team.broker)))
    )

    team.reconcile()
    assert team.received(DEAD_LETTER) == TEN


@pytest.mark.parametrize(
    ("name", "change", "deletes"),
    [
        ("ui", policy({"message-ttl": 60_000}), False),
        ("ui", policy({"dead-letter-strategy": "at-most-once"}), True),
        ("ui", policy({"dead-letter-exchange": "other"}), True),
        (QUORUM_QUEUES, limits.policies(keep=False)[QUORUM_QUEUES], True),
    ],
)
def test_held_letters_survive_the_policy_and_the_check_knows_what_deletes_them(
    team, monkeypatch, name, change, deletes
):
    monkeypatch.setattr(held_module, "WAIT_SECONDS", 0.1)
    declare_blocked(team.channel)
    queue(team.channel, "jobs", dead_letter_exchange="blocked")
    team.reject("jobs")
    eventually(lambda: team.held() == {"jobs": 10})

    api = management(team.broker)
    require_kept(api, team.vhost, [Change("policies", "ui", policy(UNRELATED))])
    team.put("ui", policy(UNRELATED))
    with pytest.raises(Rejected, match=r"queue jobs \(10\)") if deletes else nullcontext():
        require_kept(api, team.vhost, [Change("policies", name, change)])
    assert team.held() == {"jobs": 10}

    team.put(name, change)
    time.sleep(0.5)
    eventually(lambda: team.held() == ({} if deletes else {"jobs": 10}))
