"""Lambda: a function runs from its own archive, as its role, in a process apart. EventBridge's schedules call some."""

import base64
import json
import logging
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
import zipfile
from collections import Counter, deque
from datetime import UTC, datetime
from io import BytesIO
from typing import Any

from moto.awslambda.models import LambdaBackend, LambdaFunction
from moto.awslambda.utils import get_backend
from moto.events.models import events_backends

from rabbitmq_ec2.lab.emulator.iam.actions import Resource
from rabbitmq_ec2.lab.emulator.iam.authorization import check
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT, Caller, instance_credentials
from rabbitmq_ec2.lab.emulator.iam.policies import Principal
from rabbitmq_ec2.lab.emulator.overrides import around, completes, replaces
from rabbitmq_ec2.lab.emulator.refusals import Refused

log = logging.getLogger("lab.emulator")

CALL = """\
import importlib, json, sys, time, types
module, handler, name, timeout = sys.argv[1:]
end = time.monotonic() + int(timeout)
context = types.SimpleNamespace(
    function_name=name, log_stream_name=name, get_remaining_time_in_millis=lambda: int((end - time.monotonic()) * 1000)
)
getattr(importlib.import_module(module), handler)(json.load(sys.stdin), context)
"""

outcomes: deque[tuple[str, bool]] = deque()
"""Names of functions that were called, and whether they failed: what Lambda tells CloudWatch next."""

endpoint: list[str] = []
"""Where a function finds this AWS: set when it begins to listen."""

RETRY_SECONDS = (1, 2)
"""Lambda retries a failed asynchronous invocation twice, on AWS after one and two minutes.

https://docs.aws.amazon.com/lambda/latest/dg/invocation-async-error-handling.html
"""

_EVERY = re.compile(r"rate\((\d+) minutes?\)")


class Invocations:
    """Asynchronous invocations that are running or will be retried, by the request that they work on."""

    active: Counter[str] = Counter()
    failures: dict[str, str] = {}
    _lock = threading.Lock()

    @classmethod
    def change(cls, request: str, by: int) -> None:
        """Count the start or the end of one."""
        with cls._lock:
            cls.active[request] += by


class Call:
    """A function to be called, as it is at this moment: to be made under the emulator's lock, and called without it."""

    def __init__(self, region: str, arn: str) -> None:
        self._function: LambdaFunction = get_backend(ACCOUNT, region).get_function(arn)
        self.name = self._function.function_name
        role = instance_credentials(region, self._function.role, self.name)
        self._variables = {
            "AWS_ENDPOINT_URL": endpoint[0],
            "AWS_REGION": region,
            "AWS_DEFAULT_REGION": region,
            "AWS_ACCESS_KEY_ID": role.access_key_id,
            "AWS_SECRET_ACCESS_KEY": role.secret_access_key,
            "AWS_SESSION_TOKEN": role.token,
            **({"SSL_CERT_FILE": trusted} if (trusted := os.environ.get("SSL_CERT_FILE")) else {}),
            **self._function.environment_vars,
        }

    def start(self, event: dict[str, Any]) -> None:
        """Invoke it asynchronously. `Invocations` follows it by the event's `RequestId`, if it has one."""
        request = event.get("RequestId", "")
        Invocations.change(request, 1)

        def run() -> None:
            try:
                for pause in (0, *RETRY_SECONDS):
                    time.sleep(pause)
                    if (failure := self(event)) is None:
                        return
                    log.error("%s: %s", self.name, failure)
                    Invocations.failures[request] = failure
            finally:
                Invocations.change(request, -1)

        threading.Thread(target=run, name=self.name, daemon=True).start()

    def __call__(self, event: dict[str, Any]) -> str | None:
        """Call it, wait for its end, and return why it failed, or None."""
        with tempfile.TemporaryDirectory() as directory:
            zipfile.ZipFile(BytesIO(self._function.code_bytes)).extractall(directory)
            failure = self._run(json.dumps(event), directory)
        outcomes.append((self.name, failure is not None))
        return failure

    def _run(self, event: str, directory: str) -> str | None:
        command = [
            sys.executable,
            "-c",
            CALL,
            *str(self._function.handler).rsplit(".", 1),
            self.name,
            str(self._function.timeout),
        ]
        try:
            done = subprocess.run(
                command,
                input=event,
                cwd=directory,
                env=self._variables,
                capture_output=True,
                text=True,
                timeout=int(self._function.timeout),
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            return str(error)
        if done.stdout:
            log.info("%s: %s", self.name, done.stdout.strip())
        return f"exit code {done.returncode}: {done.stderr[-400:]}" if done.returncode else None


@replaces(LambdaBackend, "invoke")
def _invoke(self: LambdaBackend, name: str, _: str, body: Any, headers: Any, __: Any) -> bytes:
    """moto would start a container."""
    if headers.get("X-Amz-Invocation-Type") != "Event":
        raise NotImplementedError("the lab invokes functions asynchronously only")
    Call(self.region_name, name).start(json.loads(body))
    return b""


@completes(LambdaFunction)
def _keep_logging(function: Any, properties: dict[str, Any]) -> None:
    function.lab_logging = properties.get("LoggingConfig", {})


@around(LambdaFunction, "get_configuration")
def _with_logging(original: Any, self: Any, /, *positional: Any, **named: Any) -> dict[str, Any]:
    """https://docs.aws.amazon.com/lambda/latest/api/API_LoggingConfig.html"""
    default = {"LogFormat": "Text", "LogGroup": f"/aws/lambda/{self.function_name}"}
    return {**original(self, *positional, **named), "LoggingConfig": default | getattr(self, "lab_logging", {})}


def update_function(function: LambdaFunction, properties: dict[str, Any]) -> None:
    """Apply a changed template. moto would take inline source code for an archive."""
    code = properties["Code"]
    if "ZipFile" in code:
        code = {"ZipFile": base64.b64encode(function._create_zipfile_from_plaintext_code(code["ZipFile"]))}
    function.update_configuration(properties)
    function.update_function_code(code)
    _keep_logging(function, properties)


def call_what_is_due(region: str, minute: int) -> None:
    """Begin the calls that EventBridge's rules make in this minute (since 1970)."""
    for rule in events_backends[ACCOUNT][region].event_buses["default"].rules.values():
        if not rule.scheduled_expression or rule.state != "ENABLED":
            continue
        every = _EVERY.fullmatch(rule.scheduled_expression)
        if every is None:
            raise ValueError(f"{rule.name}: lab/emulator/functions.py does not know {rule.scheduled_expression}")
        if minute % int(every[1]) == 0:
            for target in rule.targets:
                _call_for(rule.arn, region, target, datetime.fromtimestamp(60 * minute, UTC))


def _call_for(rule: str, region: str, target: dict[str, Any], due: datetime) -> None:
    arn = target["Arn"]
    event = json.loads(target["Input"]) if "Input" in target else {"time": f"{due:%Y-%m-%dT%H:%M:%SZ}"}
    function = get_backend(ACCOUNT, region).get_function(arn)
    statements = [{k: v for k, v in s.items() if k != "FunctionName"} for s in function.policy.statements]  # moto's own
    policy = json.dumps({"Statement": statements})
    events = Caller(Principal(rule, frozenset(["events.amazonaws.com"]), None), ())
    try:
        check(events, "lambda:InvokeFunction", Resource(arn, policy), {"aws:sourcearn": rule})
    except Refused as refusal:
        log.error("%s does not call its function: %s", rule, refusal.message)
        return
    call = Call(region, arn)

    def report() -> None:
        if failure := call(event):
            log.error("%s: %s", call.name, failure)

    threading.Thread(target=report, daemon=True).start()
