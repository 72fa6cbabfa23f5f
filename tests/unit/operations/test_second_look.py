"""A queue in the middle of its declaration or deletion is no finding, and one that stays so is."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from rabbitmq_ec2.operations.status import survey as surveying
from tests.unit.operations.test_survey import broker, queue, said, survey

SHORT = {
    "1 of 3": broker(queue(online=1)),
    "no leader": broker(queue(leader="")),
    "crashed": replace(broker(), crashed=[("/", "orders")]),
    "stopped member": replace(broker(), without_member=["orders"]),
}


def findings(monkeypatch, *views):
    monkeypatch.setattr(surveying, "SECOND_LOOK_SECONDS", 0)
    monkeypatch.setattr(surveying, "broker_of", Mock())
    monkeypatch.setattr(surveying, "_view", Mock(side_effect=views))
    return said(survey(broker=surveying.read_broker(Mock())))


@pytest.mark.parametrize("words", SHORT)
def test_only_a_queue_that_still_lacks_members_is_reported(monkeypatch, words):
    assert findings(monkeypatch, SHORT[words], broker()) == ""
    assert words in findings(monkeypatch, SHORT[words], SHORT[words])


def test_a_healthy_cluster_and_one_with_a_lost_node_are_read_once(monkeypatch):
    assert findings(monkeypatch, broker()) == ""
    assert "2 of 3" in findings(monkeypatch, broker(queue(online=2), mq_c=False))
