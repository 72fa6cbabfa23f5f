import pytest

from tests.planning import Deployer, declared
from tests.unit.operations.plan.fake_broker import FakeBroker


@pytest.fixture
def broker():
    return FakeBroker()


@pytest.fixture
def deployer(broker):
    found = Deployer(broker.request)
    assert found.deploy(declared()) == []
    return found
