"""A construct that names no RabbitMQ version never changes its series. Its template deploys in an AWS without hosts."""

import json
from itertools import takewhile

import aws_cdk as cdk
import pytest
from aws_cdk import aws_ec2 as ec2

from rabbitmq_ec2 import RabbitMqCluster
from rabbitmq_ec2.cluster.node_table import Table
from rabbitmq_ec2.custom_resources.default_series import reject_unchosen_series
from rabbitmq_ec2.custom_resources.protocol import RejectedError
from rabbitmq_ec2.settings.default_versions import LAB_VERSIONS
from rabbitmq_ec2.settings.environment import EMULATED_ACCOUNT
from tests.synth.emulated_cluster import bring_archives, without_hosts
from tests.synth.synthesis import Synthesis, load
from tests.synth.test_construct import waits_for
from tests.synth.test_custom_resources import ZONES, agent

STACK = "Shop"
SETTINGS = "/rabbitmq/shop-broker/settings"


def naming(version):
    return f'settings={{"versions": {{"rabbitmq": {{"version": "{version}"}}}}}}'


class Shop:
    """Deploys a construct's launch templates and stored settings, with everything that they wait for."""

    def __init__(self, aws, directories):
        self.aws, self._directories = aws, directories
        self._vpc = aws.ec2.create_vpc(CidrBlock="10.77.0.0/16")["Vpc"]["VpcId"]
        self._subnets = [
            aws.ec2.create_subnet(VpcId=self._vpc, CidrBlock=f"10.77.{n}.0/24", AvailabilityZone=zone)["Subnet"]
            for n, zone in enumerate(ZONES)
        ]

    def deploy(self, version=None, **settings):
        """Why the deployment failed, or ""."""
        if version:
            settings["versions"] = {"rabbitmq": {"version": version}}
        template = self._template(settings)

        without_hosts(template["Resources"])
        ends = {
            name
            for name, one in template["Resources"].items()
            if one["Type"] == "AWS::EC2::LaunchTemplate" or one.get("Properties", {}).get("Name") == SETTINGS
        }
        needed = ends.union(*(waits_for(template, name) for name in ends))
        self.aws.deploy(STACK, {name: template["Resources"][name] for name in needed})

        self.events = list(takewhile(lambda event: event[2] != "User Initiated", self.aws.events(STACK)))
        self.touched = ends.intersection(name for name, *_ in self.events)
        if self.events[0][1] in ("CREATE_COMPLETE", "UPDATE_COMPLETE"):
            return ""
        assert self.events[0][1].endswith("ROLLBACK_COMPLETE"), self.events[:9]
        return " ".join(why for *_, why in self.events)

    def _template(self, settings):
        directory = self._directories.mktemp("assembly")
        app = cdk.App(outdir=str(directory), analytics_reporting=False, builtin_cloud_formation_validation=False)
        stack = cdk.Stack(app, STACK, env=cdk.Environment(account=EMULATED_ACCOUNT, region="eu-west-1"))
        vpc = ec2.Vpc.from_vpc_attributes(
            stack,
            "Vpc",
            vpc_id=self._vpc,
            vpc_cidr_block="10.77.0.0/16",
            availability_zones=ZONES,
            private_subnet_ids=[subnet["SubnetId"] for subnet in self._subnets],
        )
        RabbitMqCluster(stack, "Broker", vpc=vpc, settings={"aws_endpoint": load("local").aws_endpoint, **settings})
        app.synth()

        template = json.loads((directory / f"{STACK}.template.json").read_text())
        bring_archives(self.aws, Synthesis(None, directory, {"cluster": template}))
        return template

    def table(self):
        [name] = self.aws.dynamodb.list_tables()["TableNames"]
        return Table(self.aws.dynamodb, name)

    def report(self, *versions):
        for zone, version in zip(ZONES, versions, strict=False):
            self.table().put(f"health/shop-broker-{zone}", {"versions": {"rabbitmq": version, "erlang": "29.1.1"}})

    def stored_version(self):
        stored = json.loads(self.aws.ssm.get_parameter(Name=SETTINGS)["Parameter"]["Value"])
        return stored["versions"]["rabbitmq"]["version"]


@pytest.fixture
def shop(aws, tmp_path_factory):
    return Shop(aws, tmp_path_factory)


@pytest.fixture
def default(monkeypatch):
    """Sets the default version, as another release of this project would."""
    return lambda version: monkeypatch.setitem(LAB_VERSIONS["rabbitmq"], "version", version)


def test_a_new_default_series_is_refused_until_the_app_names_it(shop, default):
    default("4.3.8")
    assert shop.deploy() == ""

    default("4.4.2")
    reason = shop.deploy()  # no broker reports
    assert f"To stay on 4.3, pass {naming('4.3.9')}. To upgrade, pass {naming('4.4.2')}" in reason
    assert (shop.touched, shop.stored_version()) == (set(), "4.3.8")

    shop.report("4.3.8", "4.3.8", "4.3.8")
    with agent(shop, []):
        assert naming("4.3.9") in shop.deploy()
        assert shop.touched == set()
        assert shop.deploy("4.4.2") == ""
    assert len(shop.touched) == 4

    shop.report("4.4.2", "4.4.2", "4.4.2")
    default("4.4.3")
    assert shop.deploy() == ""
    assert shop.stored_version() == "4.4.3"


@pytest.mark.drill
def test_the_settings_for_staying_deploy_and_a_silent_node_counts_as_not_upgraded(shop, default):
    assert shop.deploy("4.3.8") == ""
    default("4.4.2")
    assert shop.deploy("4.3.9") == ""

    shop.report("4.4.2")
    assert "To finish the upgrade that has begun" in shop.deploy()
    assert shop.touched == set()


@pytest.mark.parametrize("version", [None, pytest.param("4.3.9", marks=pytest.mark.drill)])
def test_adopted_data_needs_a_version(shop, default, version):
    default("4.4.2")
    file_system = shop.aws.efs.create_file_system(CreationToken="old", Encrypted=True)["FileSystemId"]

    reason = shop.deploy(version, efs={"existing": {"file_system_id": file_system}})
    if version:
        assert reason == ""
    else:
        assert "adopts existing data and names no RabbitMQ version" in reason
        assert not any("Template" in name for name in shop.touched)


@pytest.mark.parametrize(
    ("known", "wanted", "stay"),
    [(["4.3.6", "4.3.8"], "4.4.2", "4.3.9"), (["4.3.9", "4.3.10"], "4.4.2", "4.3.10"), (["4.4.2"], "4.5.1", "4.4.2")],
)
def test_the_version_for_staying_is_allowed_and_no_downgrade(known, wanted, stay):
    with pytest.raises(RejectedError) as refused:
        reject_unchosen_series(wanted, known, adopts_data=False)

    assert refused.value.remedy.index(naming(stay)) < refused.value.remedy.index(naming(wanted))
    assert len(str(refused.value)) < 400


def test_adopted_data_that_runs_the_default_series_needs_no_version():
    reject_unchosen_series("4.4.3", ["4.4.2"], adopts_data=True)
