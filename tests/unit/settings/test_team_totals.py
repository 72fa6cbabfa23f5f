"""`check` warns where the teams' limits add up to more than the cluster has."""

import pytest

from rabbitmq_ec2.settings.load import warnings
from rabbitmq_ec2.settings.rules import team_totals
from tests.releases import PROJECT
from tests.unit.settings.environment_files import ARCHIVED, REMOVED, load

EBS = {"efs": REMOVED, "ebs": {}}
LIMITS = "virtual_host_limits"


def teams(count, **settings):
    return {"virtual_hosts": {f"team{number}": {"owner": "team", **settings} for number in range(count)}}


@pytest.mark.parametrize("name", ["development", "staging", "production"])
def test_two_teams_fit_a_shipped_environment_on_ebs(tmp_path, name):
    assert warnings(load(tmp_path, name, EBS | teams(2))) == {}


@pytest.mark.parametrize(
    ("changes", "field", "text"),
    [
        (EBS | {"queues.max_stream_bytes": REMOVED}, "ebs.max_size_gib", "3,020 GiB (any team: 3,020 GiB)"),
        (EBS | {f"{LIMITS}.max_bytes": REMOVED}, "ebs.max_size_gib", "hold 2,020 GiB"),
        (EBS | teams(3), "ebs.max_size_gib", "1,020 GiB (team0: 340 GiB), but all publishers are blocked at 995 GiB"),
        (EBS | teams(1, queues={"max_stream_bytes": 4 * 1024**3}), "ebs.max_size_gib", "team0: 1,240 GiB"),
        (EBS | teams(1) | {LIMITS: REMOVED}, "ebs.max_size_gib", "team0 has no max_queues"),
        (teams(2, max_queues=2500), f"{LIMITS}.max_queues", "5,006 queues, but m7i.large is estimated to"),
        (teams(2, max_channels=200_000), LIMITS, "blocked at 4.8 GiB"),
        (teams(2, max_consumers=33_000), f"{LIMITS}.max_consumers", "66,500 file descriptors"),
        (ARCHIVED, "versions.rabbitmq.version", "not enforced before RabbitMQ 4.3"),
    ],
)
def test_limits_that_cannot_hold_are_a_warning(tmp_path, changes, field, text):
    found = warnings(load(tmp_path, "production", changes))
    assert list(found) == [field]
    assert text in found[field]


@pytest.mark.parametrize(
    "changes",
    [
        teams(3),
        teams(200) | {LIMITS: REMOVED},
        EBS | {LIMITS: REMOVED},
        teams(3) | EBS | {"ebs": {"max_size_gib": 1025}},
    ],
    ids=["EFS has no ceiling", "no limits", "no teams", "a higher ceiling"],
)
def test_other_files_get_no_warning(tmp_path, changes):
    assert warnings(load(tmp_path, "production", changes)) == {}


def test_the_sums_use_the_nodes_own_limits():
    assert f"LimitNOFILE={team_totals.OPEN_FILES}\n" in (PROJECT / "userdata/systemd/rabbitmq-server.conf").read_text()
    free = f"disk_free_limit.absolute = {team_totals.DISK_FREE_LIMIT // 10**9}GB\n"
    assert free in (PROJECT / "userdata/rabbitmq/rabbitmq.conf").read_text()
