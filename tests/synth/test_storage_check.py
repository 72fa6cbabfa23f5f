"""The storage stack rejects a change that would replace retained resources, before it creates or changes any."""

import pytest

from tests.synth.test_construct import waits_for
from tests.synth.test_custom_resources import KINDS, Account, failing_after
from tests.synth.test_ebs import ON_EBS

STACK = "rabbitmq-local-storage"


@pytest.fixture
def account(aws, tmp_path_factory):
    found = Account(aws, tmp_path_factory)
    found.settings["protection"]["retain_data"] = True
    return found


def as_release_0_7(resources):
    for name, resource in list(resources.items()):
        resource["DependsOn"] = [other for other in resource["DependsOn"] if not other.startswith("StorageCheck")]
        if name.startswith("StorageCheck"):
            del resources[name]


def new_key(account):
    return account.aws.kms.create_key()["KeyMetadata"]["Arn"]


def record_member(account):
    account.table().put("node/rabbitmq-local-eu-west-1c", {"member_since": "2026-03-01T04:05:06Z"})


def rejection(account, **changes):
    """Why the storage stack failed. Asserts that only the check itself had events."""
    aws = account.aws
    known = len(aws.events(STACK))
    file_systems = len(aws.efs.describe_file_systems()["FileSystems"])

    reason = account.deploy(kinds=["storage"], **changes)

    assert len(aws.efs.describe_file_systems()["FileSystems"]) == file_systems
    assert {name for name, *_ in aws.events(STACK)[:-known] if not name.startswith("StorageCheck")} == {STACK}
    return reason


@pytest.mark.parametrize("name", ["production", "ebs"])
def test_every_retained_resource_waits_for_the_check(synthesised, name):
    template = synthesised(name).templates["storage"]
    [check] = synthesised(name).resources("Custom::RabbitMqStorageCheck")
    retained = [key for _, key, one in synthesised(name).all_resources() if one.get("UpdateReplacePolicy") == "Retain"]

    assert "Table" in retained
    assert [key for key in retained if check not in waits_for(template, key)] == []


def test_another_key_creates_no_file_system_beside_that_of_release_0_7(account):
    assert account.deploy(as_release_0_7, kinds=KINDS[:2]) == ""
    key = new_key(account)

    assert f"kms_key_arn from none to {key}" in rejection(account, kms_key_arn=key)
    assert account.deploy(kinds=["storage"]) == ""
    assert f"kms_key_arn from none to {key}" in rejection(account, kms_key_arn=key)


@pytest.mark.drill
@pytest.mark.parametrize(("storage", "other"), [({}, ON_EBS), (ON_EBS, {})], ids=["efs", "ebs"])
def test_a_given_key_and_the_kind_of_storage_stay(account, storage, other):
    key = account.settings["kms_key_arn"] = new_key(account)
    assert account.deploy(as_release_0_7, kinds=KINDS[:2], **storage) == ""

    assert f"from {key} to none" in rejection(account, kms_key_arn=None, **storage)
    assert f"from {key} to arn" in rejection(account, kms_key_arn=new_key(account), **storage)
    assert "the kind of storage" in rejection(account, **other)
    assert "Broken" in account.deploy(failing_after("StorageCheck"), kinds=["storage"], **storage)
    assert account.deploy(kinds=["storage"], **storage) == ""


@pytest.mark.drill
def test_an_adopted_file_system_keeps_its_access_points(account):
    first, second = (account.aws.efs.create_file_system(CreationToken=token)["FileSystemId"] for token in "ab")
    adopted = {"existing": {"file_system_id": first, "directory": "/restored"}}
    assert account.deploy(as_release_0_7, kinds=KINDS[:2], efs=adopted) == ""
    record_member(account)

    for other in (None, {"file_system_id": first}, {"file_system_id": second, "directory": "/restored"}):
        assert f"efs.existing from {first}:/restored to" in rejection(account, efs={"existing": other})


def test_the_key_beside_an_adopted_file_system_can_be_corrected_until_a_node_has_used_the_data(account):
    account.settings["efs"]["existing"] = {"file_system_id": account.aws.efs.create_file_system()["FileSystemId"]}
    key = new_key(account)
    assert account.deploy(kinds=KINDS[:2]) == ""
    assert account.deploy(kinds=["storage"], kms_key_arn=key) == ""

    record_member(account)
    assert f"kms_key_arn from {key} to none, because" in rejection(account, kms_key_arn=None)
    assert account.deploy(kinds=["storage"], kms_key_arn=key, logs={"retention_days": 7}) == ""


def test_an_adoption_can_be_corrected_until_a_node_has_used_the_data(account):
    efs = account.aws.efs
    first, second = (efs.create_file_system(CreationToken=token)["FileSystemId"] for token in "ab")
    assert account.deploy(kinds=KINDS[:2], efs={"existing": {"file_system_id": first}}) == ""
    account.table().put("node/rabbitmq-local-eu-west-1a", {"owner": "i-refused"})

    for file_system in (first, second):
        corrected = {"file_system_id": file_system, "directory": "/restored"}
        assert account.deploy(kinds=KINDS[:2], efs={"existing": corrected}) == ""
        points = {point.id: (point.file_system, point.path) for point in account.aws.emulator.access_points()}
        point = account.aws.physical_ids(STACK)["AccessPointEuWest1a"]
        assert points[point] == (file_system, "/restored/nodes/rabbitmq-local-eu-west-1a")
        assert len(efs.describe_mount_targets(FileSystemId=file_system)["MountTargets"]) == 3

    record_member(account)
    assert "eu-west-1c has used that data" in rejection(account, efs={"existing": {"file_system_id": second}})


def test_an_adoption_stays_while_its_nodes_boot(account):
    adopted = {"file_system_id": account.aws.efs.create_file_system()["FileSystemId"]}
    assert account.deploy(efs={"existing": adopted}) == ""

    assert "groups exist" in rejection(account, efs={"existing": {**adopted, "directory": "/restored"}})


def test_an_unused_adoption_can_be_removed_but_the_stacks_own_file_system_stays(account):
    adopted = {"file_system_id": account.aws.efs.create_file_system()["FileSystemId"]}
    assert account.deploy(kinds=KINDS[:2], efs={"existing": adopted}) == ""

    assert account.deploy(kinds=KINDS[:2]) == ""
    assert account.parameter("file-system-id") != adopted["file_system_id"]
    assert "efs.existing from none" in rejection(account, efs={"existing": adopted})
