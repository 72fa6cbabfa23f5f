"""Queue features work together: random client actions on combinations of them, with every message accounted for.

The features, actions and checks are in combinations/. Two environment variables change what runs:

    COMBINATION='7 limit=length tx=yes'   only this case, several times, because its timing varies
    COMBINATIONS_SEED=123                 the long run with an earlier run's seed
"""

import os
import random

import pytest

from tests.lab.queues.combinations.features import Combination, missing_pairs, plan
from tests.lab.queues.combinations.runner import run_cases
from tests.lab.queues.combinations.team import create_teams
from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = pytest.mark.lab

TEAMS = 12
LONG_RUN = 200

REGRESSIONS = {
    "the queue hangs": "1 limit=length drop_head=yes retry=all",
    "a commit stores nothing": "1 limit=length drop_head=yes policy=operator tx=yes",
    "publishers stay refused": "1 limit=bytes drop_head=yes policy=operator",
    "a canceled consumer returns": "1 timeout=yes",
    "a poison message multiplies": "1 delivery_limit=low dlx=long-loop",
    "a poison message never rests": "1 delivery_limit=low dlx=self",
    "a committed batch returns": "1 batch=channel tx=yes",
    "an acknowledged batch returns": "1 batch=connection",
    "a policy drops dead letters": "1 delivery_limit=low policy=added foreign_policy=yes",
    "a burst is lost": "1 limit=length dlx=loop unconfirmed=yes restart=yes",
    "a burst is not returned": "1 limit=length policy=constant unconfirmed=yes",
    "letters stay for a target that has left": "554047 dlx=at-least-once taps=full",
    "letters stay for their own unbound queue": "554047 limit=length ttl=queue dlx=self",
    "letters without a route stay": "1 dlx=unroutable restart=yes",
    "a policy's drop-head is ignored": "1 limit=length policy_drop_head=yes dlx=at-least-once taps=full policy=added",
}
"""Cases that fail on an earlier release. Most others fail on 0.7, where a `basic.get` counts as a consumer."""


def require_no_faults(brokers, combinations, directory, pytest_arguments):
    if chosen := os.environ.get("COMBINATION"):
        combinations = [Combination.parse(chosen)] * TEAMS

    cases = []
    reports = []
    for case in run_cases(create_teams(brokers, TEAMS), combinations):
        cases.append(case)
        if case.fault:
            history = directory / f"{case.queue}.txt"
            history.write_text("\n".join(case.history))
            command = f"COMBINATION='{case.combination}' .venv/bin/pytest {pytest_arguments}"
            reports.append(f"{case.fault}\n  history: {history}\n  repeat:  {command}")

    confirmed = sum(len(case.ledger.confirmed) for case in cases)
    moves = sum(case.leader_moves for case in cases)
    print(f"{len(cases)} cases, {confirmed} confirmed messages, {moves} leader moves")
    if reports:
        pytest.fail("\n\n".join([f"{len(reports)} of {len(cases)} cases failed", *reports]), pytrace=False)
    assert moves or not any(case.has("moving_leader") for case in cases), "no leader ever moved"


def test_a_fixed_sample_works_on_one_broker(tmp_path, request):
    sample = [Combination.parse(text) for text in REGRESSIONS.values()]
    sample += plan(seed=1, count=4, moving_leader="no")

    with plain_brokers(broker_image(), tmp_path, count=1, cluster=60) as brokers:
        require_no_faults(brokers, sample, tmp_path, request.node.nodeid)


@pytest.mark.drill
def test_all_pairs_work_on_three_brokers(tmp_path, request, capsys):
    seed = int(os.environ.get("COMBINATIONS_SEED") or random.randrange(10**6))
    with capsys.disabled():
        print(f"\nCOMBINATIONS_SEED={seed}")

    combinations = plan(seed, LONG_RUN)
    assert not missing_pairs(combinations), "raise LONG_RUN"

    with plain_brokers(broker_image(), tmp_path, count=3, cluster=61) as brokers:
        require_no_faults(brokers, combinations, tmp_path, f"-m drill {request.node.nodeid}")
