"""What `restore` plans, says and exits with. Backups are taken by a node's code; the broker is a fake."""

import json
from base64 import b64encode
from datetime import timedelta
from types import SimpleNamespace
from urllib.parse import parse_qs

import pytest

from rabbitmq_ec2.cluster.backup.archive import MESSAGES
from rabbitmq_ec2.cluster.backup.definitions import DEFINITIONS_API, RESTORE_API
from rabbitmq_ec2.cluster.errors import NotYet, Rejected, Unreachable
from rabbitmq_ec2.operations.backup import commands, plan, target
from rabbitmq_ec2.operations.backup.stored import Backup, timestamp
from rabbitmq_ec2.operations.backup.target import Target
from rabbitmq_ec2.settings.ebs import Ebs
from rabbitmq_ec2.settings.load import load_environment
from tests.releases import PROJECT
from tests.unit.operations.backup import test_backups
from tests.unit.operations.backup.printed import run_restore
from tests.unit.operations.backup.test_backups import frame, queue

cluster = test_backups.cluster


class Plugin:
    """The restore API in front of the cluster's definitions. Every job has two messages, in one request."""

    def __init__(self, cluster):
        self.cluster, self.states, self.requests, self.full, self.silent = cluster, {}, [], set(), set()
        self.refused = set()
        self.exchange_types = lambda: ["direct", "x-delayed-message"]

    def state(self, vhost, name):
        empty = {"restores": {}, "occupied": False, "is_stream": False, "messages": 0, "consumers": 0}
        return self.states.setdefault((vhost, name), empty)

    def depths(self):
        return {name: state["messages"] for name, state in self.states.items() if state["messages"]}

    def _queue(self, path):
        query = parse_qs(path.partition("?")[2])
        if (name := (query["vhost"][0], query["queue"][0])) in self.silent:
            raise Unreachable("HTTP 500")
        return name

    def has(self, path):
        if path.startswith(f"{RESTORE_API}?"):
            return self._queue(path) in target.queues_of(self.cluster.definitions)
        return path == RESTORE_API or path in self.cluster.api

    def get(self, path, kind):
        if path.startswith(RESTORE_API):
            return json.loads(json.dumps(self.state(*self._queue(path))))
        if path.startswith("queues/"):
            return [{"name": name, "messages": 1} for _, name in self.depths()]
        return self.cluster.get("definitions" if path == DEFINITIONS_API else path, kind)

    def change(self, method, path, body, timeout=0):
        if path == DEFINITIONS_API:
            if self.refused & body.keys():
                raise Rejected("POST: HTTP 400: refused", status=400, reason="refused")
            for section, items in body.items():
                self.cluster.definitions[section] = self.cluster.definitions[section] + items
        elif path.startswith(f"{RESTORE_API}?"):
            self.requests.append(body)
            state = self.state(*(name := self._queue(path)))
            tally = state["restores"].setdefault(body["backup"], {"position": 0})
            if body["messages"] and name in self.full:
                raise Rejected("PUT: HTTP 400: queue_is_full", status=400, reason="queue_is_full")
            if body["messages"] and not tally["position"]:
                tally["position"] = 2
                state["messages"] += 2
        else:
            self.cluster.api[path] = json.loads(json.dumps(body))


@pytest.fixture
def broker(cluster):
    return Plugin(cluster)


@pytest.fixture
def restore(cluster, broker, monkeypatch):
    """Runs the command with --json. The result has its document's fields, `code`, and `said` for the text."""
    environment = load_environment("local", PROJECT / "environments")
    deployment = SimpleNamespace(environment=environment, aws=SimpleNamespace(s3=cluster.s3))
    monkeypatch.setattr(commands, "find_environment", str)
    monkeypatch.setattr(commands, "Deployment", lambda _: deployment)
    monkeypatch.setattr(commands, "broker_of", lambda _: broker)
    for module in (plan, target):
        monkeypatch.setattr(module, "datetime", SimpleNamespace(now=lambda _: cluster.clock.now()))
    cluster.deployment = deployment

    def run(*arguments):
        done = run_restore(*arguments, "--from", "backups", "--json")
        return SimpleNamespace(**json.loads(done.stdout or "{}"), code=done.exit_code, said=done.stderr)

    return run


def back_up(cluster, *queues, findings=()):
    """With two messages in each queue. Returns the option that selects it."""
    frames = [frame(b"Q", json.dumps(one).encode()) + frame(b"M", b"\0\0\0\2terms") for one in queues or [ORDERS]]
    frames[:0] = [frame(b"F", json.dumps({"reason": "unreadable", **one}).encode()) for one in findings]
    cluster.response = b"".join(frames) + frame(b"E")
    assert not cluster.back_up(MESSAGES).error
    return f"--at={timestamp(cluster.backups()[0].time)}"


ORDERS, INVOICES, OTHER = ("shop", "orders"), ("shop", "invoices"), ("/", "other")
TWO_ORDERS = [{"vhost": "shop", "queue": "orders", "count": 2}]
SHOP, ONE_QUEUE = "--vhost=shop", ("--vhost=shop", "--queue=orders")


@pytest.fixture
def at(cluster):
    """A backup of two queues in one virtual host, and one in another."""
    cluster.definitions["queues"] += [queue("invoices"), queue("other", "/")]
    return back_up(cluster, ORDERS, INVOICES, OTHER)


@pytest.mark.parametrize(
    ("arguments", "queues"),
    [
        (ONE_QUEUE, [ORDERS]),
        ((*ONE_QUEUE, "--queue=invoices"), [ORDERS, INVOICES]),
        ((SHOP, "--messages"), [ORDERS, INVOICES]),
        (("--messages",), [ORDERS, INVOICES, OTHER]),
    ],
)
def test_messages_in_the_scope_come_back_once_with_a_warning(restore, broker, at, arguments, queues):
    assert "return as duplicates" in restore(*arguments, at).said
    assert broker.requests == []
    for _ in range(2):
        assert (done := restore(*arguments, at, "--yes")).code == 0
        assert broker.depths() == dict.fromkeys(queues, 2)
    assert "already restored" in done.said
    assert all(request["running"] for request in broker.requests)


@pytest.mark.parametrize("scope", ["", SHOP])
@pytest.mark.parametrize("arguments", ["", "AT", "--force", "--force AT --definitions-only"])
def test_messages_are_not_replayed_unasked(cluster, restore, broker, at, scope, arguments):
    cluster.definitions["queues"] = []
    done = restore(*scope.split(), *arguments.replace("AT", at).split(), "--yes")
    assert (done.code, done.messages, broker.requests) == (0, [], [])
    assert "queues: shop orders" in done.definitions


def test_force_replays_nothing_in_the_whole_cluster(restore, broker, at):
    assert (restore("--force", at, "--yes").code, broker.requests) == (0, [])


def test_force_for_a_purged_queue_fails_and_names_the_flag(restore, broker, at):
    done = restore(SHOP, "--force", at, "--yes")
    assert (done.code, broker.requests) == (4, [])
    assert "add --messages" in done.incomplete[0]


def test_deleted_users_and_shovels_need_force_which_then_replays_nothing(cluster, restore, broker):
    deleted = {
        "users": [{"name": "former", "tags": ["administrator"]}],
        "parameters": [{"vhost": "shop", "component": "shovel", "name": "drain"}],
        "permissions": [{"vhost": "shop", "user": "former"}],
    }
    cluster.definitions |= deleted
    at = back_up(cluster)
    cluster.definitions |= {name: [] for name in deleted}
    assert restore().definitions == []
    done = restore(SHOP, at, "--force", "--yes")
    assert (done.code, done.messages) == (0, [])
    assert {name: cluster.definitions[name] for name in deleted} == deleted
    restore(SHOP, at, "--force", "--yes")
    assert broker.requests == []


def test_a_backup_that_was_still_running_at_the_accident_is_used_only_by_its_exact_time(
    cluster, restore, at, monkeypatch
):
    monkeypatch.setattr(Backup, "finished", property(lambda backup: backup.time + timedelta(seconds=60)))
    cluster.clock.sleep(3600)
    overlapping = back_up(cluster)
    done = restore(*ONE_QUEUE, f"--at={timestamp(cluster.clock.now() + timedelta(seconds=30))}")
    assert f"--at={done.messages_from['time']}" == at
    assert "still being taken" in done.said
    assert f"--at={restore(*ONE_QUEUE, overlapping).messages_from['time']}" == overlapping


@pytest.mark.parametrize(
    ("table", "created", "warned"),
    [(b"\1aS\0\0\0\1b", True, False), (b"\1ax\0\0\0\1b", False, False), (None, True, True)],
)
def test_a_binding_never_loses_its_types_silently(cluster, restore, broker, table, created, warned):
    binding = {"vhost": "shop", "source": "amq.headers", "destination_type": "queue", "destination": "orders"}
    binding |= {"routing_key": "", "arguments": {"a": "b"}} | ({"table": b64encode(table).decode()} if table else {})
    cluster.definitions["bindings"] = [binding]
    cluster.back_up()
    cluster.definitions["bindings"] = []
    broker.has, broker.get = cluster.has, cluster.get  # without the plugin
    done = restore(SHOP)
    assert (bool(done.definitions), not done.incomplete, "lacks the AMQP types" in done.said) == (
        created,
        created,
        warned,
    )


def test_a_second_accident_needs_a_new_attempt_or_the_exact_time_of_another_backup(cluster, restore, broker, at):
    vague = f"--at={timestamp(cluster.clock.now() + timedelta(seconds=50))}"
    restore(*ONE_QUEUE, vague, "--yes")
    for _ in range(2):
        assert restore(*ONE_QUEUE, at, "--attempt=2", "--yes").code == 0
        assert broker.depths() == {ORDERS: 4}
    later = back_up(cluster)
    done = restore(*ONE_QUEUE, vague, "--yes")
    assert (done.code, broker.depths()) == (4, {ORDERS: 4})
    assert later.replace("=", " ") in done.incomplete[0]
    assert (restore(*ONE_QUEUE, later, "--yes").code, broker.depths()) == (0, {ORDERS: 6})


def test_a_full_queue_fails_the_restore_stops_no_other_and_resumes(restore, broker, at):
    broker.full = {ORDERS}
    done = restore("--messages", at, "--yes")
    assert (done.code, broker.depths()) == (4, {INVOICES: 2, OTHER: 2})
    assert done.incomplete == done.refused
    assert "shop orders (2 are left: the queue is full" in done.refused[0]
    broker.full = set()
    assert (restore("--messages", at, "--yes").code, broker.depths()) == (0, {ORDERS: 2, INVOICES: 2, OTHER: 2})


@pytest.mark.parametrize(
    ("finding", "failing"),
    [
        ({"kind": "messages", "name": "invoices"}, ["all", "vhost"]),
        ({"kind": "messages", "name": "orders"}, ["all", "vhost", "queue"]),
        ({"kind": "messages", "name": "amq.delayed.later"}, ["all", "vhost", "queue"]),
        ({"kind": "definition", "name": "all objects"}, ["all", "vhost", "queue", "definitions"]),
        ({"kind": "messages", "name": "orders", "vhost": "/"}, ["all"]),
        ({"kind": "definition", "name": "bindings: x orders"}, ["all", "vhost", "queue", "definitions"]),
        ({"kind": "definition", "name": "bindings: orders orders-eu"}, ["all", "vhost", "definitions"]),
        ({"kind": "held-back", "name": "orders"}, []),
    ],
)
def test_what_the_backup_lacks_fails_only_the_restores_that_ask_for_it(cluster, restore, finding, failing):
    at = back_up(cluster, findings=[{"vhost": "shop", **finding}])
    scopes = {"all": ["--messages"], "vhost": [SHOP, "--messages"], "queue": ONE_QUEUE, "definitions": [SHOP]}
    results = {name: restore(*arguments, at, "--yes") for name, arguments in scopes.items()}
    assert [name for name, done in results.items() if done.code] == failing
    assert all(finding["name"] in results[name].incomplete[0] for name in failing)


def test_asking_for_messages_fails_without_a_message_backup(cluster, restore):
    cluster.back_up()
    done = restore(*ONE_QUEUE, f"--at={timestamp(cluster.clock.now())}", "--yes")
    assert (done.code, done.incomplete) == (4, ["messages (there is no message backup until then)"])


def test_a_deleted_queue_returns_with_its_bindings_and_its_delayed_messages(cluster, restore, broker):
    later = {"vhost": "shop", "name": "later", "type": "x-delayed-message"}
    binding = {"vhost": "shop", "source": "later", "destination_type": "queue", "routing_key": "", "arguments": {}}
    cluster.definitions["queues"].append(queue("invoices"))
    cluster.definitions |= {
        "exchanges": [later],
        "bindings": [binding | {"destination": q} for q in ("orders", "invoices")],
    }
    back_up(cluster, ORDERS, ("shop", "amq.delayed.later"))
    cluster.definitions |= {"queues": [queue("new")], "bindings": []}
    cluster.back_up()
    command = (*ONE_QUEUE, f"--at={timestamp(cluster.clock.now())}", "--yes")
    broker.refused = {"bindings"}
    done = restore(*command)
    assert done.definitions == ["queues: shop orders", "bindings: shop later queue orders"]
    assert (done.code, broker.depths()) == (4, {ORDERS: 2})
    broker.refused = set()
    done = restore(*command)
    assert done.delayed_messages == [{"vhost": "shop", "queue": "orders", "exchange": "later", "at_most": 2}]
    assert (done.code, broker.depths()) == (0, {ORDERS: 4})


def test_a_copy_gets_caps_but_no_application_policy_or_shovel(cluster, restore, broker):
    cap = {"pattern": ".*", "definition": {"max-length": 5}}
    cluster.definitions |= {
        "users": [{"name": "administrator", "tags": []}, {"name": "team", "tags": []}],
        "permissions": [{"vhost": "shop", "user": name} for name in ("administrator", "team")],
        "policies": [{"vhost": "shop", "name": "ttl", "pattern": "", "definition": {"message-ttl": 1}}],
        "parameters": [
            {"vhost": "shop", "component": "shovel", "name": "drain"},
            {"vhost": "shop", "component": "operator_policy", "name": "cap", "value": cap},
        ],
    }
    back_up(cluster)
    assert restore(SHOP, "--into=copy", "--yes").definitions == [
        "vhosts: copy", "queues: copy orders", "parameters: copy operator_policy cap", "permissions: copy administrator"
    ]  # fmt: skip
    assert (restore(SHOP, "--into=copy", "--yes").code, broker.depths()) == (0, {("copy", "orders"): 2})
    for taken in ("shop", "/"):
        assert restore(SHOP, f"--into={taken}", "--yes").code == 5


@pytest.mark.parametrize("oddity", ["exchange type", "pattern", "silent queue", "unlisted"])
def test_an_odd_object_is_named_and_stops_no_other_virtual_host(cluster, restore, broker, oddity):
    name = "a" * 40 + "b"
    cluster.definitions["queues"].append(queue(name, "/"))
    policy = {"vhost": "/", "name": "odd", "pattern": "^(a|aa)+$", "definition": {"expires": 1}}
    odd = {
        "exchange type": {"exchanges": [{"vhost": "/", "name": "odd", "type": "x-random"}]},
        "pattern": {"policies": [policy]},
        "unlisted": {"policies": [policy]},
    }.get(oddity, {})
    cluster.definitions |= odd
    at = back_up(cluster, ("/", name), ORDERS)
    cluster.definitions |= {section: [] for section in odd}
    broker.state("/", name)["messages"] = 1
    broker.silent = {("/", name)} if oddity == "silent queue" else set()
    if oddity == "unlisted":
        cluster.definitions["findings"] = [{"kind": "definition", "vhost": "/", "name": "all objects"}]
    assert restore(SHOP, "--messages", at).incomplete == []
    done = restore("--messages", at, "--yes")
    assert (done.code, broker.depths()[ORDERS]) == (4, 2)
    assert (name if oddity == "silent queue" else "/ odd") in done.incomplete[0]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (ONE_QUEUE, "needs --at"),
        (("--queue=orders", "AT"), "need --vhost"),
        (("--vhost=", "--messages", "AT"), "need a name"),
        (("--messages", "--definitions-only", "AT"), "contradicts"),
        (("--attempt=2",), "Add --messages"),
        (("--from-vault",), "either a bucket or the vault"),
        (("--messages", "AT", "--skip-queue=orders"), "VHOST/QUEUE"),
        (("--messages", "AT", "--skip-queue=shop/typo"), "not a queue of the backup"),
        (("--rate=-1",), "not a speed"),
        ((SHOP, "--queue=typo\udce9", "AT"), "no recent backup with the queue typo"),
    ],
)
def test_bad_input_changes_nothing(restore, broker, at, arguments, error):
    done = restore(*(word.replace("AT", at) for word in arguments), "--yes")
    assert (done.code, broker.requests) == (2, [])
    assert error in done.said


@pytest.mark.parametrize("ending", ["whole restore", "vhost restore", "a week"])
def test_a_cluster_gets_its_predecessors_messages_only_while_it_is_new(cluster, restore, broker, ending):
    at = back_up(cluster)
    cluster.start("new", queues=[queue("declared")])
    cluster.back_up(MESSAGES)
    assert restore().messages == TWO_ORDERS
    if ending == "a week":
        cluster.clock.sleep(8 * 86400)
    else:
        Target(broker).record_restore("shop" if ending == "vhost restore" else None)
    assert restore(SHOP).definitions_from["cluster_id"] == "new"
    assert restore().messages == restore(at).messages == []
    assert restore(at, "--force").messages == TWO_ORDERS


def test_a_new_cluster_is_not_capped_and_one_queue_does_not_make_it_restored(cluster, restore, broker, at):
    cluster.start("new", vhosts=cluster.definitions["vhosts"])
    restore(*ONE_QUEUE, at, "--yes")
    broker.requests.clear()
    assert (restore("--yes").code, broker.depths()) == (0, {ORDERS: 2, INVOICES: 2, OTHER: 2})
    assert not any(request["running"] for request in broker.requests)
    assert Target(broker).was_restored(None)


@pytest.mark.parametrize("days", [0, 6])
@pytest.mark.parametrize("arguments", ["", SHOP, "AT"])
@pytest.mark.parametrize("cause", ["refusal", "outage"])
def test_an_unfinished_recovery_resumes_when_repeated(cluster, restore, broker, at, cause, arguments, days):
    def unreachable(method, path, body, timeout=0, change=broker.change):
        if path.startswith(RESTORE_API):
            raise NotYet("the cluster does not answer")
        change(method, path, body)

    later = f"--at={timestamp(cluster.clock.now() + timedelta(seconds=50))}"  # also selects the new cluster's backups
    command = (*arguments.replace("AT", later).split(), "--yes")
    cluster.start("new", vhosts=cluster.definitions["vhosts"])
    broker.full, change = {ORDERS}, broker.change
    broker.change = unreachable if cause == "outage" else change
    assert restore(*command).code == 4
    cluster.back_up()
    cluster.clock.sleep(days * 86400)
    done = restore(*command)
    assert (done.code, "this resumes the unfinished restore" in done.said) == (4, True)
    broker.full, broker.change = set(), change
    assert (restore(*command).code, broker.depths()[ORDERS], broker.depths()[INVOICES]) == (0, 2, 2)
    assert restore(SHOP).definitions_from["cluster_id"] == "new"


def test_an_unfinished_recovery_fails_if_its_backup_is_not_found(cluster, restore, broker, at):
    cluster.start("new", vhosts=cluster.definitions["vhosts"])
    broker.full = {ORDERS}
    assert restore("--yes").code == 4
    for backup in cluster.backups():
        cluster.s3.delete_object(**backup.location)
    cluster.back_up()
    done = restore("--yes")
    assert done.code == 5
    assert f"{at.removeprefix('--at=')} of cluster old is unfinished" in done.said
    assert restore(f"--at={timestamp(cluster.clock.now())}", "--yes").code == 0


def test_a_recovery_from_a_partial_backup_names_the_last_complete_one(cluster, restore, broker, at):
    for _ in range(3):
        back_up(cluster, INVOICES, findings=[{"kind": "messages", "vhost": "shop", "name": "orders"}])
    cluster.start("new", vhosts=cluster.definitions["vhosts"])
    done = restore("--yes")
    assert (done.code, broker.depths()) == (4, {INVOICES: 2})
    assert done.incomplete[0].endswith(at.replace("=", " "))
    assert "Repeating the command cannot add the rest" in done.said
    cluster.back_up()
    assert (restore(*ONE_QUEUE, at, "--yes").code, broker.depths()) == (0, {INVOICES: 2, ORDERS: 2})


@pytest.mark.parametrize(("free", "code"), [(10**6, 0), (1000, 5), (-(10**9), 5), (None, 5)])
def test_a_recovery_changes_nothing_unless_it_fits_above_every_nodes_reserve(cluster, restore, broker, at, free, code):
    cluster.start("new", vhosts=cluster.definitions["vhosts"])
    cluster.deployment.environment = SimpleNamespace(storage=Ebs(), account=cluster.deployment.environment.account)
    node = {"name": "rabbit@a", "running": True, "disk_free": 10**11, "disk_free_limit": 5 * 10**9}
    small = {"disk_free": "unknown" if free is None else 5 * 10**9 + free}
    cluster.api["nodes"] = [node, node | {"name": "rabbit@b"} | small, {"name": "rabbit@c", "running": False}]
    assert restore().code == code
    done = restore("--yes")
    assert (done.code, bool(cluster.definitions["queues"]), bool(broker.requests)) == (code, not code, not code)
    assert "Disk space:" in done.said
    assert not code or "rabbit@b" in done.said
    assert restore("--definitions-only", "--yes").code == 0
    assert restore("--messages", *ONE_QUEUE, at, "--yes").code == 0  # the queue's limits and the alarm stop this one


def test_a_failed_recovery_does_not_hide_the_cluster_that_was_lost(cluster, restore):
    at = back_up(cluster)
    cluster.start("failed", queues=[queue("declared")])
    cluster.back_up(MESSAGES)
    cluster.start("new")
    assert f"the one before with {at.replace('=', ' ')}" in restore().said


def test_a_backup_after_the_accident_does_not_hide_the_one_before(cluster, restore):
    at = back_up(cluster)
    before = cluster.backups()[0].time
    cluster.definitions["queues"] = [queue("other", "/"), queue("dead-letter")]
    cluster.back_up()
    assert at.replace("=", " ") in restore().said
    for done in (restore(at), restore(SHOP)):
        assert (done.definitions, done.messages) == (["queues: shop orders"], [])
    assert "no backup until" in restore(f"--at={timestamp(before - timedelta(seconds=1))}").said


def test_old_passwords_of_managed_users_never_come_back(cluster, restore):
    tags = {"monitoring": [], "orders": ["managed:x"], "revoked": ["managed:x"], "adopted": [], "manual": []}
    cluster.definitions["users"] = [{"name": name, "tags": found} for name, found in tags.items()]
    cluster.definitions["permissions"] = [{"vhost": "shop", "user": name} for name in tags]
    cluster.back_up()
    rotated = [{"name": name, "tags": ["managed:x"]} for name in ("orders-2", "adopted-2")]
    cluster.start("new", users=[{"name": "monitoring-2", "tags": []}, *rotated])
    done = restore()
    access = [line for line in done.definitions if line.startswith(("users", "permissions"))]
    assert access == ["users: manual", "permissions: shop manual", "permissions: shop monitoring-2"]
    assert "users: revoked (no longer declared)" in done.left_out


def test_live_objects_and_messages_are_left_alone(cluster, restore, broker):
    cluster.definitions["policies"] = [{"vhost": "shop", "name": "ttl", "pattern": "^o", "definition": {"expires": 1}}]
    back_up(cluster)
    cluster.start("new", vhosts=cluster.definitions["vhosts"], queues=[queue("orders") | {"type": "stream"}])
    broker.state(*ORDERS).update(messages=1, occupied=True, is_stream=True)
    done = restore("--yes")
    assert (done.code, done.definitions, done.messages) == (4, [], [])
    for reason in ("the live one differs", "could delete live messages", "could push out live messages"):
        assert reason in str(done.left_out)


@pytest.mark.parametrize("version", ["4.2.9", "4.5.0", "5.0.0"])
def test_an_incompatible_rabbitmq_is_refused(cluster, restore, version):
    back_up(cluster)
    cluster.start("new", version)
    assert f"from RabbitMQ 4.3.6, and the cluster runs {version}" in restore().said


@pytest.mark.usefixtures("at")
@pytest.mark.parametrize(("seconds", "code"), [(0, 0), (30, 0), (300, 2), (7200, 2)])
def test_a_time_in_the_future_is_refused(cluster, restore, seconds, code):
    done = restore(f"--at={timestamp(cluster.clock.now() + timedelta(seconds=seconds))}", "--yes")
    assert (done.code, "is in the future" in done.said) == (code, bool(code))
    if code:
        assert restore(f"--at={done.said.split()[-1]}", "--yes").code == 0
