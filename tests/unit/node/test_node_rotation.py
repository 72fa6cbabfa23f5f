"""Secrets that change under a running cluster: whoever is broken off, one login works at every moment."""

import copy
import json
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.cluster.consul import encoded
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.cluster.rotation import Order, Orders, Rotation, StillValid
from rabbitmq_ec2.node.credentials import logins
from rabbitmq_ec2.node.credentials.logins import Login
from rabbitmq_ec2.node.metrics.rotations import Rotations
from rabbitmq_ec2.node.steps.secrets import secrets
from rabbitmq_ec2.node.tasks import accept_secrets
from rabbitmq_ec2.node.tasks.accept_secrets import AcceptSecrets
from rabbitmq_ec2.node.tasks.retire_secrets import RetireSecrets
from tests.unit.node.world import COOKIE, GOSSIP_KEY, NODE, PEERS, USERS, World, myself

NODES = (NODE, *PEERS)
OLD = USERS["administrator"]


class RabbitUsers:
    """The management API's users, by name: what was last put."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.users = {u.username: {"password_hash": u.password_hash, "tags": [u.username]} for u in USERS.values()}
        self.rights: dict[Any, Any] = {}
        self.connected: list[str] = []
        self.takes_passwords = self.takes_rights = True
        world.loopback.answers["GET /api/whoami"] = lambda _: Answer(200 if self._is_known() else 401, {})
        for name in ("administrator", "administrator-2", "monitoring", "monitoring-2"):
            self._serve(name)

    def _serve(self, name: str) -> None:
        on, user = self._world.loopback.answers, f"/api/users/{name}"
        rights = [{"vhost": vhost, "configure": "a", "write": "b", "read": "c"} for vhost in ("/", "team")]
        on[f"GET {user}"] = lambda _: self._user(name)
        on[f"PUT {user}"] = lambda body: self._put(name, body)
        on[f"DELETE {user}"] = lambda _: Answer(204, self.users.pop(name) and "")
        on[f"GET {user}/permissions"] = lambda _: Answer(200, rights)
        on[f"GET {user}/topic-permissions"] = lambda _: Answer(200, [])
        on[f"PUT /api/permissions/%2F/{name}"] = lambda body: self._allow(("/", name), body)
        on[f"PUT /api/permissions/team/{name}"] = lambda body: self._allow(("team", name), body)
        on[f"GET /api/connections/username/{name}"] = lambda _: Answer(200, [n for n in self.connected if n == name])

    def accepts(self, login: Login) -> bool:
        return self.users.get(login.username, {}).get("password_hash") == login.password_hash

    def _is_known(self) -> bool:
        login = self._world.loopback.logins[-1]
        assert login
        versions = [v for values in self._world.secrets._kept.values() for v in values] + [OLD.version]
        return any(self.accepts(Login(*login, version)) for version in versions)

    def _user(self, name: str) -> Answer:
        return Answer(200, self.users[name]) if name in self.users else Answer(404, {})

    def _put(self, name: str, body: dict[str, Any]) -> Answer:
        if not self.takes_passwords:
            return Answer(500, "no majority")
        self.users[name] = body
        return Answer(201, "")

    def _allow(self, key: Any, body: dict[str, Any]) -> Answer:
        if not self.takes_rights:
            return Answer(500, "no majority")
        self.rights[key] = body
        return Answer(201, "")


@pytest.fixture
def broker(world: World) -> RabbitUsers:
    """A whole cluster that works with the secrets of its first boot."""
    world.cluster_runs(*NODES)
    boot = world.boot()
    secrets(boot)
    for name in ("erlang_cookie", "consul_gossip_key"):
        logins.store_version(world.paths, name, "1")
    return RabbitUsers(world)


@pytest.fixture(autouse=True)
def local_accounts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accept_secrets, "account", lambda _: myself())


def rotation(world: World, name: str = "administrator") -> Rotation:
    host = world.host()
    orders = Orders(host.table, host.clock)
    return Rotation(world.aws.secretsmanager, orders, host.table, name=name, secret_id=f"arn:{name}")


def order_of(world: World, name: str = "administrator") -> Order:
    host = world.host()
    return Orders(host.table, host.clock).read()[name]


def current(world: World) -> Login:
    return logins.fetch_login(world.aws.secretsmanager, "arn:administrator")


def rotate(world: World, name: str = "administrator", keep: float = 0) -> str:
    world.secrets.changed = world.clock.now()
    found = rotation(world, name)
    version = found.begin()
    found.create(version)
    found.order(version, keep)
    AcceptSecrets(world.host())()
    assert found.missing(version, [NODE]) is None
    found.finish(version)
    return version


def test_both_logins_work_until_nobody_uses_the_old_one(world: World, broker: RabbitUsers) -> None:
    rotate(world, keep=600)
    new = current(world)
    assert (new.username, logins.stored(world.paths, "administrator")) == ("administrator-2", new)
    assert broker.rights["team", "administrator-2"] == {"configure": "a", "write": "b", "read": "c"}
    retire = RetireSecrets(world.host())
    retire()
    assert broker.accepts(OLD)
    assert broker.accepts(new)
    world.clock.sleep(601)
    broker.connected = ["administrator"]
    retire()
    assert broker.accepts(OLD), "a client is connected with it"
    broker.connected = ["administrator-2"]
    retire()
    assert broker.accepts(OLD), "that client may be about to connect again"
    world.clock.sleep(599)
    retire()
    assert broker.accepts(OLD)
    world.clock.sleep(1)
    retire()
    assert not broker.accepts(OLD)
    assert broker.accepts(new)
    assert order_of(world).retired_at


def test_a_revoked_login_is_refused_whoever_uses_it(world: World, broker: RabbitUsers) -> None:
    rotate(world, keep=600)
    broker.connected = ["administrator"]
    host = world.host()
    Orders(host.table, host.clock).change("administrator", order_of(world), revoked=True)
    RetireSecrets(host)()
    assert not broker.accepts(OLD)


@pytest.mark.parametrize("done", range(5))
def test_a_rotation_broken_off_anywhere_is_ended_by_the_next(done: int, world: World, broker: RabbitUsers) -> None:
    first = rotation(world)
    version = first.begin()
    steps: list[Callable[[], object]] = [
        lambda: first.create(version),
        lambda: first.order(version, 0),
        AcceptSecrets(world.host()),
        lambda: world.secrets.update_secret_version_stage(
            SecretId="arn:administrator",
            VersionStage="AWSCURRENT",
            MoveToVersionId=version,
            RemoveFromVersionId=OLD.version,
        ),
    ]
    for step in steps[:done]:
        step()
        RetireSecrets(world.host())()
        assert broker.accepts(OLD)
        assert broker.accepts(current(world)), "clients read a login that does not work"
    if done == len(steps):
        with pytest.raises(StillValid):
            rotate(world)
    else:
        rotate(world)
    for _ in range(2):
        RetireSecrets(world.host())()
    assert current(world).username == "administrator-2"
    assert broker.accepts(current(world))
    assert list(broker.users) == ["monitoring", "administrator-2"]


def test_a_third_login_waits_until_the_first_is_out_of_use(world: World, broker: RabbitUsers) -> None:
    rotate(world, keep=600)
    with pytest.raises(StillValid):
        rotate(world)
    assert broker.accepts(OLD)
    retire = RetireSecrets(world.host())
    for _ in range(2):
        world.clock.sleep(601)
        retire()
    rotate(world)
    assert current(world).username == "administrator"
    assert current(world).password != OLD.password


@pytest.mark.parametrize("lacks", ["takes_passwords", "takes_rights"])
def test_clients_read_no_login_that_the_broker_has_not_taken(lacks: str, world: World, broker: RabbitUsers) -> None:
    setattr(broker, lacks, False)
    found = rotation(world)
    version = found.begin()
    found.create(version)
    found.order(version)
    with pytest.raises(NotYet):
        AcceptSecrets(world.host())()
    assert found.missing(version, [NODE]) == f"not yet applied on {NODE}"
    assert current(world) == OLD
    assert logins.stored(world.paths, "administrator") == OLD
    setattr(broker, lacks, True)
    AcceptSecrets(world.host())()
    assert broker.rights.keys() == {("/", "administrator-2"), ("team", "administrator-2")}


def test_the_broker_takes_a_cookie_without_a_restart_and_nobody_sees_it(world: World, broker: RabbitUsers) -> None:
    world.programs.on("rabbitmqctl", output="true")
    version = rotate(world, "erlang_cookie")
    cookie, _ = world.secrets.values["arn:erlang_cookie"]
    [command, proof] = [call[2] for call in world.programs.ran("rabbitmqctl", "eval")]
    assert "erlang:set_cookie" in command
    assert cookie not in json.dumps(world.programs.calls)
    assert cookie != COOKIE.value
    assert (world.paths.rabbitmq_home / ".erlang.cookie.next").read_text() == cookie
    assert logins.versions(world.paths)["erlang_cookie"] == version
    assert world.programs.ran("systemctl", "restart") == []
    assert proof == "node()."


def test_a_cookie_that_the_broker_does_not_take_is_tried_again(world: World, broker: RabbitUsers) -> None:
    world.programs.react("rabbitmqctl", reaction=lambda _: Result(69, "unable to connect"))
    found = rotation(world, "erlang_cookie")
    version = found.begin()
    found.create(version)
    found.order(version)
    accept = AcceptSecrets(world.host())
    with pytest.raises(NotYet):
        accept()
    assert found.missing(version, NODES)
    world.programs.on("rabbitmqctl", output="true")
    accept()
    assert found.missing(version, [NODE]) is None
    assert found.missing(version, NODES) == f"not yet applied on {', '.join(PEERS)}"


def test_the_old_gossip_key_stays_until_every_node_has_the_new_one(world: World, broker: RabbitUsers) -> None:
    ring = {encoded(GOSSIP_KEY.value)}

    def change(ring_after: set[str]) -> Answer:
        ring.clear()
        ring.update(ring_after)
        return Answer(200, "")

    on = world.loopback.answers
    on["POST /v1/operator/keyring"] = lambda body: change(ring | {body["Key"]})
    on["PUT /v1/operator/keyring"] = lambda body: Answer(200 if body["Key"] in ring else 500, "")
    on["GET /v1/operator/keyring"] = lambda _: Answer(200, [{"Keys": dict.fromkeys(ring, 3)}])
    on["DELETE /v1/operator/keyring"] = lambda body: change(ring - {body["Key"]})
    version = rotate(world, "consul_gossip_key")
    retire = RetireSecrets(world.host())
    retire()
    assert len(ring) == 2
    for peer in PEERS:
        world.host().table.put(f"secrets/{peer}", {"consul_gossip_key": version})
    retire()
    assert ring == {encoded(world.secrets.values["arn:consul_gossip_key"][0])}


def test_a_boot_in_the_middle_takes_the_others_cookie_and_the_login_that_works(
    world: World, broker: RabbitUsers
) -> None:
    for name in ("erlang_cookie", "administrator"):
        found = rotation(world, name)
        version = found.begin()
        found.create(version)
        found.order(version)
    boot = world.boot()
    secrets(boot)
    assert boot.secrets.erlang_cookie.value == world.secrets.pending["arn:erlang_cookie"][0]
    assert boot.secrets.users["administrator"] == OLD


def test_a_node_that_missed_a_rotation_takes_what_is_current_now(world: World, broker: RabbitUsers) -> None:
    version = rotate(world)
    logins.store(world.paths, {"administrator": replace(OLD, version="from long ago")})
    AcceptSecrets(world.host())()
    assert logins.stored(world.paths, "administrator").version == version


def test_a_rotation_that_died_before_its_last_word_is_not_followed_by_a_third_login(
    world: World, broker: RabbitUsers
) -> None:
    found = rotation(world)
    version = found.begin()
    found.create(version)
    found.order(version)
    AcceptSecrets(world.host())()
    world.secrets.update_secret_version_stage(
        SecretId="arn:administrator",
        VersionStage="AWSCURRENT",
        MoveToVersionId=version,
        RemoveFromVersionId=OLD.version,
    )
    with pytest.raises(StillValid):
        rotate(world)
    assert broker.accepts(OLD)


def put_by_hand(world: World, name: str = "administrator") -> None:
    """A new current value, of which nobody told the cluster."""
    world.secrets.changed = world.clock.now()
    value = {"username": name, "password": "by hand"}
    world.secrets.values[f"arn:{name}"] = json.dumps(value), "by-hand"


def break_off(world: World, *, accepted: bool) -> None:
    """A rotation whose operator, or function, ended before clients could read the new login."""
    found = rotation(world)
    world.secrets.changed = world.clock.now()
    version = found.begin()
    found.create(version)
    found.order(version)
    if accepted:
        AcceptSecrets(world.host())()


@pytest.mark.parametrize(
    ("happens", "said"),
    [
        (lambda world: break_off(world, accepted=False), "the last rotation was interrupted"),
        (lambda world: break_off(world, accepted=True), "the last rotation was interrupted"),
        (put_by_hand, "the current value was never applied to the cluster"),
    ],
)
def test_a_change_that_stopped_half_way_is_told_until_a_rotation_ends_it(
    happens: Callable[[World], None], said: str, world: World, broker: RabbitUsers
) -> None:
    rotations = Rotations(world.host())
    assert rotations.unfinished() == []
    world.clock.sleep(3600)
    happens(world)
    world.clock.sleep(299)
    assert rotations.unfinished() == [], "a rotation may take so long"
    world.clock.sleep(301)
    [told] = rotations.unfinished()
    assert told.startswith(f"administrator: {said}")
    assert "`rabbitmq-ec2 rotate administrator --env ENV --yes`" in told
    rotate(world)
    assert rotations.unfinished() == []


def test_a_node_that_does_not_take_a_value_is_told(world: World, broker: RabbitUsers) -> None:
    rotate(world)
    logins.store(world.paths, {"administrator": OLD})
    assert Rotations(world.host()).unfinished() == []
    world.clock.sleep(301)
    assert Rotations(world.host()).unfinished() == [
        "administrator: a node has not applied the new value. Check its logs"
    ]


def test_a_former_login_that_is_used_a_day_too_long_is_told(world: World, broker: RabbitUsers) -> None:
    rotate(world, keep=600)
    rotations = Rotations(world.host())
    world.clock.sleep(86400)
    assert rotations.unfinished() == []
    world.clock.sleep(601)
    [told] = rotations.unfinished()
    assert "still use" in told
    assert "--revoke" in told


def stale_labels(world, monkeypatch):
    """From now on, reads of AWSCURRENT return today's values."""
    past, read = copy.deepcopy(world.secrets), world.secrets.get_secret_value

    def get(**request):
        is_current = "VersionId" not in request and request.get("VersionStage", "AWSCURRENT") == "AWSCURRENT"
        return (past.get_secret_value if is_current else read)(**request)

    monkeypatch.setattr(world.secrets, "get_secret_value", get)


def test_stale_reads_bring_back_no_replaced_password(world, broker, monkeypatch):
    stale_labels(world, monkeypatch)
    version = rotate(world)
    assert order_of(world).current_at
    boot = world.boot()
    secrets(boot)
    assert boot.secrets.users["administrator"].version == version
    logins.store(world.paths, {"administrator": OLD})
    AcceptSecrets(world.host())()
    assert logins.stored(world.paths, "administrator").version == version


def test_a_rotation_after_a_stale_read_leaves_the_login_in_use_alone(world, broker, monkeypatch):
    stale_labels(world, monkeypatch)
    first = rotate(world)
    in_use = logins.stored(world.paths, "administrator")
    Orders(world.host().table, world.clock).now_retired("administrator", order_of(world))
    second = rotation(world)
    version = second.begin()
    second.create(version)
    second.order(version)
    AcceptSecrets(world.host())()
    assert version != first
    assert broker.accepts(in_use)


def test_a_slow_agent_does_not_undo_a_revocation(world, broker):
    rotate(world)
    orders, order = Orders(world.host().table, world.clock), order_of(world)
    orders.change("administrator", order, revoked=True)
    orders.now_current("administrator", replace(order, current_at=""))
    assert order_of(world).revoked


@pytest.mark.parametrize(("secret", "blocks"), [("erlang_cookie", True), ("administrator", False)])
def test_only_a_shared_key_that_a_node_lacks_blocks_joining(
    secret: str, blocks: bool, world: World, broker: RabbitUsers
) -> None:
    rotations = Rotations(world.host())
    put_by_hand(world, secret)
    world.clock.sleep(3600)
    assert len(rotations.unfinished()) == 1
    assert rotations.blocks_joining == blocks
