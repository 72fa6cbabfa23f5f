"""`rabbitmq-ec2 verify` against a deployed cluster."""

import json
import subprocess
import sys
import time

import pytest

from rabbitmq_ec2.cluster.rabbitmq_versions import TESTED_SERIES, series
from rabbitmq_ec2.operations.verify.command import CHECKS
from tests.lab.deployed import PROJECT, wait_until_ready

pytestmark = [pytest.mark.lab, pytest.mark.drill]


def verify(lab):
    wait_until_ready(lab, lambda _: True)
    command = [sys.executable, "-m", "rabbitmq_ec2", "verify", "--env", lab.environment.name, "--json"]
    return subprocess.Popen(command, cwd=PROJECT, stdout=subprocess.PIPE)


def leftovers(lab):
    kinds = ("definitions", "operator-policies", "queues?disable_stats=true")
    return [kind for kind in kinds if "verify-" in json.dumps(lab.broker().get(kind))]


def test_a_healthy_cluster_passes_and_nothing_is_left(lab):
    with verify(lab) as process:
        subjects = json.loads(process.communicate()[0])["subjects"]
    assert process.returncode == 0, subjects
    assert list(subjects) == [*(check.name for check in CHECKS), "cleanup"]
    assert "the AMQP certificate is valid; not encrypted: " in subjects.pop("tls")[0]["what"]
    if series(lab.environment.versions.rabbitmq.version) not in TESTED_SERIES:  # in `make qualify`
        assert [note["what"].partition(" on ")[0] for note in subjects.pop("plugin")] == ["off: failover"]
    assert not any(subjects.values())
    assert leftovers(lab) == []


def test_a_terminated_run_cleans_up(lab):
    with verify(lab) as process:
        while process.poll() is None and not leftovers(lab):
            time.sleep(0.5)
        process.terminate()
    assert process.returncode == 130
    assert leftovers(lab) == []
