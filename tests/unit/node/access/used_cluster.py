"""The real `rotate` command, rotation function, boot and agent tasks, around a fake broker that checks passwords."""

import base64
import hashlib
import json
import uuid
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import typer

from rabbitmq_ec2.cluster import loopback
from rabbitmq_ec2.cluster.applied_objects import Ledger
from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.cluster.rotation import new_password
from rabbitmq_ec2.cluster.user_secrets import secret_name
from rabbitmq_ec2.custom_resources import secret_rotation
from rabbitmq_ec2.node.credentials.logins import Login
from rabbitmq_ec2.node.machine.services import RABBITMQ
from rabbitmq_ec2.node.metrics.rotations import Rotations
from rabbitmq_ec2.node.steps.rabbitmq import rabbitmq
from rabbitmq_ec2.node.steps.secrets import secrets
from rabbitmq_ec2.node.tasks.accept_secrets import AcceptSecrets
from rabbitmq_ec2.node.tasks.apply_declarations import ApplyDeclarations
from rabbitmq_ec2.node.tasks.retire_secrets import RetireSecrets
from rabbitmq_ec2.operations.clients.deployment import Credentials
from rabbitmq_ec2.operations.rotate import command, leak, run
from tests.unit.node.access.secret_store import SecretStore
from tests.unit.node.test_node_declarations import Cluster, declared, without_hashes
from tests.unit.node.world import NODE, PEERS, World, make_paths

DAY = 86400
USERS = ("monitoring", "administrator", "orders")


def parse(text):
    document = json.loads(text)
    return Credentials(document["username"], document["password"])


class UsedCluster(Cluster):
    """One node runs the agent. Another, with files of its own, boots."""

    def __init__(self, world, monkeypatch, directory):
        super().__init__(world)
        self.store = world.aws.secretsmanager = SecretStore(world.clock)
        self.connections = set()
        self.on_delete = lambda username: None
        self.writes_until_interrupt = None
        self.is_reachable = True
        self.store.written = self._maybe_interrupt

        self.booting = World(make_paths(directory), clock=world.clock)
        self.booting.aws = world.aws
        self.booting.programs.react("rabbitmqctl", "import_definitions", reaction=lambda call: self._import(call[2]))

        self._connect_commands(monkeypatch)
        self.create_secrets()

    def _connect_commands(self, monkeypatch):
        time, table = self.world.clock, self.host.table
        clock = SimpleNamespace(monotonic=time.monotonic, now=time.now, stamp=time.stamp, sleep=self._command_sleeps)
        nodes = [SimpleNamespace(name=name) for name in (NODE, *PEERS)]
        deployment = SimpleNamespace(
            environment=SimpleNamespace(name="local", cluster_name="c", nodes=nodes),
            aws=SimpleNamespace(secrets=self.store),
            declarations=lambda: declared("orders"),
            credentials=self.login,
            parameter=str,
        )

        def broker_of(_, login):
            return Broker(partial(self.request, login=(login.username, login.password)))

        monkeypatch.setattr(loopback, "request", self.request)
        monkeypatch.setattr(command, "find_environment", str)
        monkeypatch.setattr(command, "Deployment", lambda _: deployment)
        monkeypatch.setattr(run, "NodeTable", lambda _: table)
        monkeypatch.setattr(run, "time", clock)
        monkeypatch.setattr(run, "SECRETS", USERS[:2])
        monkeypatch.setattr(leak, "broker_of", broker_of)
        monkeypatch.setattr(leak.Leaks, "_is_reachable", property(lambda _: self.is_reachable))
        monkeypatch.setattr(secret_rotation, "boto3", SimpleNamespace(client=lambda _: self.store))
        monkeypatch.setattr(secret_rotation, "Table", lambda *_: table)
        for module in (run, leak, secret_rotation):
            monkeypatch.setattr(module, "Clock", lambda: clock)
        monkeypatch.setenv("NODES", NODE)
        monkeypatch.setenv("TABLE", "nodes")

    def create_secrets(self, **instance):
        """As a new cluster stack does, on whatever data the broker has."""
        for name in ("erlang_cookie", "consul_gossip_key", "certificate_authority"):
            self.store.create(name, new_password())
        endpoint = {"host": "amqp", "port": 5671, "tls": True, "vhost": "shop", "ca_certificate": ""}
        for name in USERS:
            self.store.create(name, json.dumps({"username": name, "password": new_password(), **endpoint}))
        self.world.clock.sleep(600)

        self.boot()
        secrets(boot := self.world.boot(**instance))
        self.host = boot.host
        self.tasks = [kind(self.host) for kind in (AcceptSecrets, RetireSecrets, ApplyDeclarations)]
        self.tasks.append(lambda: self.host.broker("monitoring").running_nodes())
        self.world.declare(declared("orders"))
        self.wait(600)

    def boot(self, meanwhile=lambda: None):
        paths = self.booting.paths

        def start():
            meanwhile()
            self._import(paths.rabbitmq_etc / "definitions.json")
            (paths.rabbitmq_data / f"rabbit@{NODE}" / "data").mkdir(parents=True, exist_ok=True)

        self.booting.systemd.states.clear()
        self.booting.systemd.on_start[RABBITMQ] = start
        secrets(boot := self.booting.boot())
        rabbitmq(boot)

    def _import(self, file):
        document = json.loads(Path(file).read_text())
        for user in document.get("users", ()):
            self.objects[f"users/{user['name']}"] = user
        for one in document.get("permissions", ()):
            self.objects[f"permissions/{quoted(one['vhost'])}/{one['user']}"] = one
        return Result(0, "")

    def request(self, method, path, body=None, login=None, **_):
        resource = path.removeprefix("/api/").partition("?")[0]
        if login is None or resource.startswith("health/"):
            return Answer(200, "10.77.1.5:8300")  # Consul's leader
        if not self.accepts(Credentials(*login)):
            return Answer(401, {"reason": "Not_Authorized"})
        if login[0].startswith("orders"):
            return Answer(401, {"reason": "Not management user"})

        match method, resource.split("/"):
            case "GET", ["whoami"]:
                return Answer(200, self.objects[f"users/{login[0]}"])
            case "GET", ["connections", _, name]:
                return Answer(200, [{} for one in self.connections if one.username == name])
            case "GET", ["users", name, "permissions"]:
                return Answer(200, [one for one in self.listing("permissions") if one["user"] == name])
            case "GET", ["users", _] | ["permissions", _, _]:
                return Answer(200 if resource in self.objects else 404, without_hashes(self.objects.get(resource, {})))
            case "DELETE", ["users", name]:
                self.on_delete(name)
                self.connections = {one for one in self.connections if one.username != name}
                self.objects = {key: one for key, one in self.objects.items() if one.get("user") != name}
        return super().request(method, path, body)

    def accepts(self, login):
        salted = base64.b64decode(self.objects.get(f"users/{login.username}", {}).get("password_hash", ""))
        return salted[4:] == hashlib.sha256(salted[:4] + login.password.encode()).digest()

    def add_user(self, name, tag):
        """As somebody does in the management UI."""
        password_hash = Login(name, "typed", "salt").password_hash
        self.objects[f"users/{name}"] = {"name": name, "tags": [tag], "password_hash": password_hash}
        rights = dict.fromkeys(("configure", "write", "read"), ".*" if tag == "administrator" else "^$")
        self.objects[f"permissions/%2F/{name}"] = {"vhost": "/", "user": name, **rights}
        return Credentials(name, "typed")

    def login(self, user):
        return parse(self.store.text(user))

    def endpoint(self, user):
        return json.loads(self.store.text(user))["host"]

    def all_logins(self, user):
        return list(dict.fromkeys(parse(version["SecretString"]) for version in self.store.versions[user].values()))

    def edit(self, user):
        self.store.edit(user, json.dumps(json.loads(self.store.text(user)) | {"password": new_password()}))

    def roll_back(self, user):
        if previous := self.store.labels(user).get("AWSPREVIOUS"):
            self.store.label(user, "AWSCURRENT", previous)

    def wait(self, seconds, rounds=3):
        for _ in range(rounds):
            self.world.clock.sleep(seconds / rounds)
            for task in self.tasks:
                with suppress(NotYet, *AwsError):
                    task()

    def _command_sleeps(self, _):
        self._maybe_interrupt()
        self.wait(15, rounds=1)

    def _maybe_interrupt(self):
        if self.writes_until_interrupt is not None:
            self.writes_until_interrupt -= 1
            if self.writes_until_interrupt < 0:
                raise KeyboardInterrupt

    def rotate(self, name, interrupt_after=None, **flags):
        """Returns the exit code."""
        self.writes_until_interrupt = interrupt_after
        try:
            command.rotate(name, **{"yes": True, **flags})
        except typer.Exit as ended:
            return ended.exit_code
        finally:
            self.writes_until_interrupt = None
        return 0

    def scheduled(self, name, steps=("createSecret", "setSecret", "testSecret", "finishSecret"), token=None):
        """As on AWS, AWSPENDING is on an empty version before the first step."""
        if token is None:
            token = str(uuid.uuid4())
            self.store.label(name, "AWSPENDING", token)
        arn = (secret_name("c", name) if name == "orders" else f"c/{name}") + "-AbCdEf"
        for step in steps:
            secret_rotation.handler({"SecretId": arn, "ClientRequestToken": token, "Step": step})
        return token

    def warnings(self):
        return Rotations(self.host).unfinished() + Ledger.read(self.host.table).problems
