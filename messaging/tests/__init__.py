import pytest

pytest.register_assert_rewrite("messaging.tests.broker_contract")
