"""Applications that run unchanged against a stock broker and against the cluster (test_differences.py)."""

import json
import os
import time

LOGIN = json.loads(os.environ.get("SECRET", "{}"))
"""The keys of a user's secret, for the ports without TLS."""

URL = os.environ.get("AMQP_URL", "")


def scenario(function):
    function.is_scenario = True
    return function


def within(seconds, holds):
    deadline = time.monotonic() + seconds
    while not holds() and time.monotonic() < deadline:
        time.sleep(0.05)
    return holds()
