"""Plans a change, applies it with the real agent, and compares the two. The broker is a fake or a real one."""

import json
from dataclasses import replace
from types import SimpleNamespace
from uuid import uuid4

from rabbitmq_ec2.cluster.applied_objects import Ledger
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.declarations import DOCUMENT, REQUEST, Declarations, DeclarationStore
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.node.tasks.apply_declarations import DRIFT_SECONDS, ApplyDeclarations
from rabbitmq_ec2.operations.plan.live import Live
from rabbitmq_ec2.operations.plan.model import Plan
from rabbitmq_ec2.operations.plan.on_broker import Intent, add_from_broker, add_without_broker
from rabbitmq_ec2.settings import teams
from rabbitmq_ec2.settings.live_settings import declarations
from rabbitmq_ec2.settings.load import load_environment
from tests.example_environments import EXAMPLES
from tests.unit.node.fakes import DynamoDB, ManualClock

CLUSTER = "test"

_LISTINGS = {
    "virtual host": ("vhosts?disable_stats=true", ("description", "default_queue_type", "tags")),
    "user": ("users", ("tags",)),
    "permission": ("permissions", ("configure", "write", "read")),
    "policy": ("policies", ("pattern", "apply-to", "priority", "definition")),
    "operator policy": ("operator-policies", ("pattern", "apply-to", "priority", "definition")),
    "exchange": ("exchanges?disable_stats=true", ("type",)),
    "queue": ("queues?disable_stats=true", ("type",)),
}


def declared(virtual_hosts=None, users=None, **queues):
    """From settings as an environment file has them."""
    base = load_environment("local", EXAMPLES)
    changes = {
        "virtual_hosts": {
            name: teams.VirtualHost.model_validate({"owner": "team", **one})
            for name, one in (virtual_hosts or {}).items()
        },
        "users": {name: teams.User.model_validate(one) for name, one in (users or {}).items()},
        "queues": base.queues.model_copy(update=queues),
        "virtual_host_limits": teams.VirtualHostLimits(),
    }
    return Declarations.parse(declarations(base.model_copy(update=changes)).packed())


def effects(plan, *kinds):
    return {(one.kind, one.name, one.count, one.loss) for one in plan.effects if not kinds or one.kind in kinds}


def lines(plan):
    """What a plan says will change in the broker, in the form of `Deployer.apply`."""
    changes = [one for one in plan.changes if one.action not in ("orphan", "adopt")]
    return sorted((one.action, one.kind, one.vhost or "", one.name) for one in changes)


class Deployer:
    """The agent on a node. Each user's password is its name."""

    def __init__(self, request, rabbitmq="4.4.2", cluster=CLUSTER):
        self.request, self.broker, self.rabbitmq = request, Broker(request), rabbitmq
        self.table, self.clock, self.deployed = DynamoDB().table, ManualClock(), None
        self.requests = []
        """Those of the last plan."""

        nodes = sorted(self.broker.running_nodes())
        host = SimpleNamespace(
            clock=self.clock,
            table=self.table,
            member=nodes[0],
            cluster=SimpleNamespace(name=cluster, nodes=nodes),
            broker=lambda _: self.broker,
            declarations=DeclarationStore(self.table),
            aws=SimpleNamespace(secretsmanager=SimpleNamespace(get_secret_value=self._secret)),
        )
        self._agent = ApplyDeclarations(host)

    def _secret(self, **request):
        user = request["SecretId"].split("/")[2]
        login = json.dumps({"username": user, "password": user})
        return {"SecretString": login, "VersionId": "1", "CreatedDate": self.clock.now()}

    def plan(self, new):
        def request(method, path, **more):
            self.requests.append(f"{method} {path}")
            assert method == "GET" or (path, more["body"]["bodies"]) == ("/api/messages", False)
            return self.request(method, path, **more)

        self.requests, plan = [], Plan(CLUSTER)
        add_from_broker(plan, self._intent(new), Live(request), Ledger.read(self.table))
        return plan

    def plan_without_broker(self, new):
        plan = Plan(CLUSTER)
        add_without_broker(plan, self._intent(new), "there is no route")
        return plan

    def _intent(self, new):
        return Intent(self.deployed, new, self.rabbitmq, is_sent=new != self.deployed)

    def deploy(self, new):
        """Returns the problems that fail the deployment. It is not rolled back."""
        revision = {"revision": uuid4().hex}
        self.table.put(DOCUMENT, {**revision, "document": new.packed(), "secret_versions": {}})
        self.table.put(REQUEST, revision)

        for _ in range(8):
            self.clock.sleep(DRIFT_SECONDS)
            try:
                self._agent()
            except NotYet as error:
                print("the agent:", error)
            if (problems := self.table.get(REQUEST).get("problems")) is not None:
                self.deployed = self.deployed if problems else new
                return problems
        raise AssertionError("the agent did not answer")

    def apply(self, new):
        """Deploys, and returns what has changed in the broker, except for what comes with every virtual host."""
        before = self._state()
        assert self.deploy(new) == []
        after = self._state()

        found = []
        for key in before.keys() | after.keys():
            kind, vhost, name, _ = key
            is_set_up = ("operator policy", vhost, "streams", "") in before
            if before.get(key) != after.get(key) and (is_set_up or _is_declared(kind, vhost, name, new)):
                found.append(("create" if key not in before else "update" if key in after else "delete", *key[:3]))
        return sorted(found)

    def carry_out(self, new):
        """Plans and deploys, and requires that exactly the planned objects have changed. Returns the plan."""
        plan = self.plan(new)
        assert (plan.refusals, plan.unseen) == ([], [])
        assert lines(plan) == self.apply(new)

        again = self.plan(new)
        assert replace(again, drift=[]) == Plan(CLUSTER, has_seen_broker=True)
        return plan

    def _state(self):
        found = {}
        for kind, (path, fields) in _LISTINGS.items():
            for one in self.broker.get(path):
                name = one.get("name", one.get("user"))
                vhost = name if kind == "virtual host" else one.get("vhost", "")
                found[kind, vhost, name, ""] = [one.get(field) for field in fields]
        for one in self.broker.get("vhost-limits"):
            found |= {("limit", one["vhost"], name, ""): value for name, value in dict(one["value"]).items()}
        for one in self.broker.get("bindings"):
            if one["source"]:
                name = f"{one['source']} -> {one['destination_type']} {one['destination']}"
                found["binding", one["vhost"], name, one["properties_key"]] = True

        # The plugin maintains the queues of delayed exchanges.
        return {key: value for key, value in found.items() if not key[2].startswith("amq.delayed.")}


def _is_declared(kind, vhost, name, new):
    own = ("dead-letter", "unroutable", "holding-queues", "quorum-queues", "delayed-messages", "administrator")
    if kind == "operator policy":
        return vhost in new.virtual_hosts and name.partition(":")[2] in new.virtual_hosts[vhost].delivery_limits
    return not name.startswith(own) and not (kind == "exchange" and (not name or name.startswith("amq.")))
