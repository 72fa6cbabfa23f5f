"""`rabbitmq-ec2 plan` on real templates, of an environment file and of a construct. The broker is a fake."""

import io
import json
import re
import threading
from types import SimpleNamespace

import aws_cdk as cdk
import pytest
from botocore.exceptions import ClientError
from typer.testing import CliRunner

from rabbitmq_ec2 import RabbitMqCluster
from rabbitmq_ec2.cli import app
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.operations.clients import deployment
from rabbitmq_ec2.operations.clients.stacks import Stack
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.plan import command, obstacles, run, stacks
from rabbitmq_ec2.settings import teams
from rabbitmq_ec2.settings.live_settings import declarations
from tests.planning import Deployer
from tests.synth.synthesis import load, synthesise
from tests.synth.test_construct import ENV, imported_vpc
from tests.unit.operations.plan.fake_broker import FakeBroker


class Account:
    """Has the stacks and assets of one cloud assembly. Unless it has a broker, the secret cannot be read."""

    def __init__(self, monkeypatch):
        self.stacks, self.broker, self.may_read_assets, self.number = [], None, True, ENV.account
        self.status = "UPDATE_COMPLETE"
        self.cloudformation = self.s3 = self.identity = self

        monkeypatch.setenv("AWS_REGION", ENV.region)
        monkeypatch.setattr(command, "require_account", lambda _: None)
        monkeypatch.setattr(command, "load_environment", lambda name, **_: load(name))
        monkeypatch.setattr(run, "requests_to", self._requests_to)
        monkeypatch.setattr(run, "NodeTable", lambda _: self.broker.table)
        for module in (command, deployment):
            monkeypatch.setattr(module, "Aws", lambda _: self)
        for module in (stacks, obstacles):
            monkeypatch.setattr(module, "all_stacks", self._all_stacks)

    def deploy(self, assembly):
        self.stacks = stacks.read_assembly(assembly)

    def plan(self, env, assembly, *options, code=0):
        done = CliRunner().invoke(app, ["plan", "--env", env, "--assembly", str(assembly), *options])
        assert done.exit_code == code, done.output or repr(done.exception)
        return json.loads(done.stdout) if options == ("--json",) and code != ExitCode.BAD_INPUT else done.output

    def _requests_to(self, _):
        if self.broker is None:
            raise OperationError("the secret of administrator cannot be read", "")
        return self.broker.request

    def _all_stacks(self, _):
        return [Stack("", one.root, self.status, None, "") for one in self.stacks]

    def get_caller_identity(self):
        return {"Account": self.number}

    def describe_stack_resource(self, **request):
        return {"StackResourceDetail": {"PhysicalResourceId": "{StackName}/{LogicalResourceId}".format(**request)}}

    def get_template(self, **request):
        [template] = [one.template for one in self.stacks if one.name == request["StackName"]]
        return {"TemplateBody": re.sub(r"[^\x00-\x7f]", "?", json.dumps(template, ensure_ascii=False))}

    def get_object(self, **request):
        if not self.may_read_assets:
            raise ClientError({"Error": {"Code": "AccessDenied"}}, "GetObject")
        return {"Body": io.BytesIO(self.stacks[0].assets[request["Key"]].read_bytes())}


@pytest.fixture
def account(monkeypatch):
    return Account(monkeypatch)


@pytest.fixture
def local(account, synthesised):
    found = synthesised("local")
    account.deploy(found.directory)
    return found


@pytest.fixture(scope="module")
def bigger(tmp_path_factory):
    environment = load("local")
    changes = {
        "instance": environment.instance.model_copy(update={"type": "m7i.xlarge", "user_data": "echo grüezi"}),
        "broker": environment.broker.model_copy(update={"config": {"heartbeat": "31"}}),
    }
    return synthesise(environment.model_copy(update=changes), tmp_path_factory.mktemp("bigger"))


@pytest.fixture(scope="module")
def with_ttl(tmp_path_factory):
    environment = load("local")
    policies = {"ttl": teams.Policy(pattern="^due$", definition={"message-ttl": 60_000})}
    shop = environment.virtual_hosts["shop"].model_copy(update={"policies": policies})
    return synthesise(environment.model_copy(update={"virtual_hosts": {"shop": shop}}), tmp_path_factory.mktemp("ttl"))


def test_a_first_deployment_has_nothing_to_lose_or_to_miss(account, with_ttl):
    plan = account.plan("local", with_ttl.directory, "--json")

    assert (plan["is_new"], plan["effects"], plan["unseen"], plan["refusals"]) == (True, [], [], [])
    assert [stack["is_new"] for stack in plan["stacks"]] == [True] * 6
    assert {"shop", "ttl", "orders"} <= {change["name"] for change in plan["changes"]}


def test_the_deployed_settings_change_nothing_although_aws_mangles_their_text(account, bigger):
    account.deploy(bigger.directory)
    shown = account.plan("local", bigger.directory)
    assert shown.splitlines()[-1] == "Plan for rabbitmq-local: no changes, the broker was not read"
    assert "the secret of administrator cannot be read" in shown


def test_it_says_why_the_nodes_are_replaced(account, local, bigger):
    reasons = ['instance.type "m7i.large" -> "m7i.xlarge"', "a change of instance.user_data"]
    replacement = account.plan("local", bigger.directory, "--json")["replacement"]
    assert replacement["nodes"] == sorted(node.name for node in local.environment.nodes)
    assert replacement["reasons"] == [*reasons, "a change of broker.config (heartbeat)"]

    account.may_read_assets = False
    *known, guess = account.plan("local", bigger.directory, "--json")["replacement"]["reasons"]
    assert (known, "settings under broker" in guess) == (reasons, True)


def test_a_replaced_resource_that_the_nodes_refer_to_replaces_them(account, local):
    [cluster] = [one for one in account.stacks if one.name.endswith("-cluster")]
    cluster.template["Resources"]["ManagementTargets59D829C5"]["Properties"]["Port"] = 1

    [reason] = account.plan("local", local.directory, "--json", code=ExitCode.NOT_READY)["replacement"]["reasons"]
    assert reason.startswith("ManagementTargets59D829C5 would be replaced (Port changes from 1 to")


def test_it_knows_what_the_stacks_would_refuse(account, local):
    [cluster] = [one for one in account.stacks if one.name.endswith("-cluster")]
    deployed = cluster.template["Resources"]["UpgradeCheck9957738F"]["Properties"]
    deployed |= {"ProjectVersion": "99.0.0+gabcdef0", "Versions": {"rabbitmq": "9.0.0", "erlang": "29.0"}}
    account.status = "UPDATE_ROLLBACK_FAILED"

    shown = account.plan("local", local.directory, code=ExitCode.NOT_READY).partition("The deployment would fail:")[2]
    for remedy in ("continue-update-rollback", "--allow-downgrade-from 99.0.0", "9.0.0 or later"):
        assert remedy in shown


def test_a_new_ttl_is_a_possible_loss_without_the_broker_and_a_certain_one_with_it(account, local, with_ttl):
    plan = account.plan("local", with_ttl.directory, "--json", code=ExitCode.UNKNOWN)
    assert [(one["name"], one["loss"]) for one in plan["effects"]] == [("ttl", "possible")]
    assert [stack["name"] for stack in plan["stacks"]] == ["rabbitmq-local-teams"]
    assert plan["replacement"] == {"nodes": [], "reasons": []}

    broker = FakeBroker()
    account.broker = Deployer(broker.request, cluster="rabbitmq-local")
    account.broker.deploy(Declarations.parse(declarations(local.environment).packed()))
    broker.use("shop/due", messages=1200)

    shown = account.plan("local", with_ttl.directory, "--markdown", code=ExitCode.UNKNOWN)
    assert shown.startswith("### Plan for rabbitmq-local: 1 change in RabbitMQ, replaces no node, loses messages\n")
    assert "queue due in shop will delete messages that wait longer than 1 min: it has 1,200 messages waiting" in shown


def test_it_does_not_wait_long_for_a_route(account, local, monkeypatch):
    ended = threading.Event()
    account.broker = SimpleNamespace(request=lambda *_, **__: ended.wait(60), table={})
    monkeypatch.setattr(run, "ROUTE_SECONDS", 0.1)

    shown = account.plan("local", local.directory)
    ended.set()
    assert "its management API did not answer" in shown


def construct_app(directory, *, is_nested, users, **options):
    cdk_app = cdk.App(outdir=str(directory), builtin_cloud_formation_validation=False)
    stack = cdk.Stack(cdk.Stage(cdk_app, "Production"), "Shop", env=ENV, stack_name="named-otherwise")
    stack = cdk.NestedStack(stack, "Nested") if is_nested else stack

    broker = RabbitMqCluster(stack, "Broker", vpc=imported_vpc(stack), cluster_name="shop", **options)
    broker.add_virtual_host("shop", owner="checkout")
    for user in users:
        broker.add_user(user, virtual_host="shop")
    cdk_app.synth()
    return directory


@pytest.mark.parametrize("is_nested", [False, True], ids=["in a stage", "in a nested stack"])
def test_a_construct_is_planned_from_its_cloud_assembly(account, tmp_path, is_nested):
    account.deploy(construct_app(tmp_path / "old", is_nested=is_nested, users=["orders", "gone"]))
    settings = {"instance": {"root_volume_gib": 50}}
    new = construct_app(tmp_path / "new", is_nested=is_nested, users=["orders"], settings=settings)

    plan = account.plan("cluster:shop", new, "--json")
    assert re.fullmatch("instance.root_volume_gib [0-9]+ -> 50", *plan["replacement"]["reasons"])
    assert [(one["action"], one["kind"], one["name"]) for one in plan["changes"]] == [
        ("delete", "user", "gone"),
        ("delete", "permission", "gone"),
    ]

    account.number = "999999999999"
    refusal = account.plan("cluster:shop", new, code=ExitCode.BAD_INPUT)
    assert f"It has: shop in aws://{ENV.account}/{ENV.region}" in refusal


def test_wrong_arguments_say_what_to_pass(account, tmp_path):
    assert "is not a cloud assembly" in account.plan("local", tmp_path, code=ExitCode.BAD_INPUT)
    assert "exclude each other" in account.plan("local", tmp_path, "--markdown", "--json", code=ExitCode.BAD_INPUT)

    done = CliRunner().invoke(app, ["plan", "--env", "cluster:shop"])
    assert (done.exit_code, "--assembly cdk.out" in done.output) == (ExitCode.BAD_INPUT, True)
