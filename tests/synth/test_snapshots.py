"""The complete templates of each environment. `make snapshots` updates them after an intended change."""

import pytest

from rabbitmq_ec2 import snapshots
from rabbitmq_ec2.constructs import bundle
from tests.synth.synthesis import ENVIRONMENTS, OWN_ENVIRONMENTS, PROJECT, load, load_own, synthesise

SNAPSHOTS = PROJECT / "tests" / "synth" / "snapshots"


@pytest.mark.parametrize("name", OWN_ENVIRONMENTS)
def test_templates_match_the_snapshot(name, synthesised, tmp_path):
    environment = load_own(name)
    is_unedited = name in ENVIRONMENTS and environment == load(name)
    synthesis = synthesised(name) if is_unedited else synthesise(environment, tmp_path)

    snapshots.assert_matches(snapshots.templates(synthesis.directory), SNAPSHOTS / synthesis.environment.name)


def test_ebs_templates_match_the_snapshot(synthesised):
    found = snapshots.templates(synthesised("ebs").directory)
    with_storage = ("network", "storage", "cluster", "observability")
    snapshots.assert_matches({name: found[name] for name in found if name.endswith(with_storage)}, SNAPSHOTS / "ebs")


def test_every_snapshot_belongs_to_an_environment_or_the_messaging_stack():
    assert {path.name for path in SNAPSHOTS.iterdir()} == {*OWN_ENVIRONMENTS, "messaging", "ebs"}


def test_node_code_does_not_change_a_snapshot(synthesised, tmp_path, monkeypatch):
    before, archive = synthesised("local"), bundle.archive
    monkeypatch.setattr(bundle, "archive", lambda members: archive({**members, "new.py": b""}))
    after = synthesise(load("local"), tmp_path)
    assert after.templates != before.templates
    assert snapshots.templates(after.directory) == snapshots.templates(before.directory)


def test_a_checksum_of_something_else_is_kept(tmp_path):
    (tmp_path / "a.template.json").write_text(f'{{"Sha256": "{"a" * 64}"}}')
    assert snapshots.templates(tmp_path) == {"a": {"Sha256": "a" * 64}}


@pytest.mark.parametrize(
    ("changed", "shown"),
    [
        ({"a": {"CidrIp": "10.0.0.0/8"}}, r'\+ "CidrIp": "10.0.0.0/8"'),
        ({"b": {}}, "b.json: no snapshot"),
        ({}, "a.json: the app no longer has"),
    ],
)
def test_a_difference_fails_until_it_is_accepted(changed, shown, tmp_path, monkeypatch):
    def accept(templates):
        monkeypatch.setenv("UPDATE_SNAPSHOTS", "1")
        snapshots.assert_matches(templates, tmp_path)
        monkeypatch.delenv("UPDATE_SNAPSHOTS")

    accept({"a": {"CidrIp": "10.30.0.0/16"}})
    with pytest.raises(AssertionError, match=shown):
        snapshots.assert_matches(changed, tmp_path)
    accept(changed)
    snapshots.assert_matches(changed, tmp_path)
