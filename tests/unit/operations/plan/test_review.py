"""When `deploy` goes on after its plan, and how a plan is printed."""

import io
import re
import threading
from types import SimpleNamespace

import pytest

from rabbitmq_ec2.operations.deploy import review
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.plan import screen
from rabbitmq_ec2.operations.plan.model import Change, Effect, Plan
from rabbitmq_ec2.terminal import Console

PLANS = {
    loss: Plan("mq", has_seen_broker=True, effects=[Effect("ttl", "shop", "due", 1, "the effect", loss)])
    for loss in ("none", "possible", "expected")
} | {"refused": Plan("mq", has_seen_broker=True, refusals=["the effect"])}


def deploy(monkeypatch, plan, flags="", answer=None):
    """Whether it goes on, and what it has shown. Without an answer, there is no terminal."""
    shown = io.StringIO()
    console = Console(file=shown, force_terminal=answer is not None, color_system=None)
    monkeypatch.setattr("sys.stdin", io.StringIO(answer or ""))
    options = {"approve": "--yes" in flags, "allow_loss": review.FLAG in flags}
    try:
        review.review(SimpleNamespace(plan=plan), None, "production", console, **options)
    except OperationError as error:
        return error.code != ExitCode.REFUSED, f"{shown.getvalue()}{error}"
    return True, shown.getvalue()


@pytest.mark.parametrize(
    ("plan", "flags", "is_asked", "goes_on_unattended"),
    [
        ("none", "", False, True),
        ("possible", "", True, True),
        ("possible", "--yes", False, True),
        ("possible", review.FLAG, False, True),
        ("expected", "", True, False),
        ("expected", "--yes", True, False),
        ("expected", review.FLAG, False, True),
        ("refused", "", True, True),
        ("refused", "--yes", False, True),
    ],
)
def test_only_its_own_flag_or_a_person_accepts_an_expected_loss(monkeypatch, plan, flags, is_asked, goes_on_unattended):
    def outcome(answer):
        goes_on, shown = deploy(monkeypatch, lambda _: PLANS[plan], flags, answer)
        assert "the effect" in shown
        assert goes_on or review.FLAG in shown
        return goes_on

    assert outcome(None) == goes_on_unattended
    assert [outcome(answer) for answer in ("y\n", "n\n", "\n", "")] == [True, *[not is_asked] * 3]


@pytest.mark.parametrize("failure", [KeyError("bug"), OperationError("AWS is throttling", ""), None])
def test_a_plan_that_fails_or_hangs_is_a_warning_for_a_pipeline_and_a_question_for_a_person(monkeypatch, failure):
    ended = threading.Event()
    monkeypatch.setattr(review, "LIMIT_SECONDS", 5 if failure else 0.05)

    def plan(_):
        raise failure or TimeoutError(ended.wait(60))

    goes_on, shown = deploy(monkeypatch, plan, "--yes")
    assert goes_on
    assert re.search("warning: there is no plan for this deployment: (KeyError|AWS is throttling|it took more)", shown)
    assert not deploy(monkeypatch, plan, answer="n\n")[0]
    ended.set()


def test_names_stay_text():
    name = "\x1b[2J[red]@team\n```\n# heading <img src=x>"
    plan = Plan("mq", changes=[Change("create", "queue", name, name)], drift=[name])

    shown = io.StringIO()
    screen.show(Console(file=shown), plan)
    assert shown.getvalue().count(r"\x1b[2J[red]@team\n```\n# heading <img src=x>") == 3

    outside = re.sub(r"(?ms)^````\w+\n.*?^````$", "", screen.markdown(plan))
    assert "@team" not in outside


def test_a_long_plan_fits_into_a_comment_and_keeps_what_needs_a_decision():
    changes = [Change("create", "queue", "shop", f"queue-{number}", 'type "quorum"') for number in range(5000)]
    text = screen.markdown(Plan("mq", changes=changes, effects=PLANS["expected"].effects))

    assert len(text) < 65_536
    assert text.index("the effect") < text.index("queue-0") < text.index("more, which the plan has as text or JSON")


def test_a_limit_of_all_virtual_hosts_takes_one_line():
    changes = [Change("update", "operator policy", vhost, "streams", "max-length-bytes 2 -> 1") for vhost in "ab"]
    [section] = screen.sections(Plan("mq", changes=changes))
    assert section.lines == ["~ operator policy streams in a, b: max-length-bytes 2 -> 1"]


def test_queues_with_the_same_harmless_effect_share_a_line():
    effects = [Effect("ttl", "shop", name, 0, f"queue {name} in shop has none") for name in "ab"]
    [section] = screen.sections(Plan("mq", effects=effects))
    assert section.lines == ["each of the queues a, b in shop has none"]
