"""How long to wait between attempts, and which errors of AWS are worth another one."""

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from botocore.exceptions import (
    BotoCoreError,
    ClientError,
    ConnectionError,
    HTTPClientError,
    IncompleteReadError,
    ParamValidationError,
)

from messaging.errors import InconclusiveError, UnavailableError

OUTAGE_PAUSE_SECONDS = 5
"""The longest pause between attempts during an outage, and so the time to recover after it."""


@dataclass(frozen=True)
class Backoff:
    """Exponential with full jitter: attempt n (from 0) waits between 0 and `first * 2^n` seconds, at most `most`."""

    first: float = 0.05
    most: float = 5.0

    def delay(self, attempt: int) -> float:
        """Seconds to wait after the attempt number `attempt`."""
        # Jitter against herds, not a secret.
        return random.uniform(0, min(self.most, self.first * 2 ** min(attempt, 32)))  # noqa: S311


@dataclass(frozen=True)
class Retries:
    """Attempts spread over at most `seconds`."""

    seconds: float = 30.0
    backoff: Backoff = Backoff()

    def pauses(self, clock: Callable[[], float]) -> Iterator[float]:
        """The pause after each failed attempt. Ends when no time is left."""
        end = clock() + self.seconds
        attempt = 0
        while (left := end - clock()) > 0:
            yield min(left, self.backoff.delay(attempt))
            attempt += 1


NO_ANSWER = (HTTPClientError, ConnectionError, IncompleteReadError)
_CONTENT = {
    "IdempotentParameterMismatchException",
    "ItemCollectionSizeLimitExceededException",
    "SerializationException",
    "ValidationException",
}

_LATER = {
    "InternalServerError",
    "LimitExceededException",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "ServiceUnavailable",
    "ThrottlingException",
    "TransactionConflictException",
    "TransactionInProgressException",
}
_CREDENTIALS = {
    "ExpiredTokenException",
    "IncompleteSignature",
    "InvalidSignatureException",
    "UnrecognizedClientException",
}
_DYNAMODB = {
    *("BatchGetItem", "GetItem", "Query", "Scan", "TransactGetItems"),
    *("BatchWriteItem", "DeleteItem", "PutItem", "TransactWriteItems", "UpdateItem"),
}
CANCELLED_FOR_NOW = {"None", "TransactionConflict", "ThrottlingError", "ProvisionedThroughputExceeded"}
"""Reasons for cancelling a transaction which say nothing about its content. ("None": this write was not the reason.)"""


def code(error: BaseException) -> str:
    """AWS's name for the error; empty when the error is not an answer of AWS."""
    return error.response.get("Error", {}).get("Code", "") if isinstance(error, ClientError) else ""


def is_server_fault(error: ClientError) -> bool:
    """Whether the HTTP status is 500 or above."""
    return error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0) >= 500


def may_have_taken_effect(error: BaseException) -> bool:
    """Whether the call may have been carried out although it failed.

    Not when AWS refused it, nor when botocore never sent it, say for want of credentials.
    """
    if isinstance(error, ClientError):
        return is_server_fault(error)
    return not isinstance(error, BotoCoreError) or isinstance(error, NO_ANSWER)


def is_for_now(error: BaseException) -> bool:
    """Refused for now, or not answered: the same call may succeed in a moment."""
    if isinstance(error, ClientError):
        return code(error) in _LATER or may_have_taken_effect(error)
    return not is_refused_content(error)


def is_refused_content(error: BaseException) -> bool:
    """Whether the call's content is at fault: the same call would fail for ever."""
    return isinstance(error, ParamValidationError) or code(error) in _CONTENT


def is_infrastructure(error: BaseException) -> bool:
    """Whether no message can be at fault: an outage, throttling, or the process's own credentials."""
    if is_inconclusive(error):
        return False
    if isinstance(error, ClientError):
        return code(error) in _LATER | _CREDENTIALS
    return isinstance(error, UnavailableError | BotoCoreError) and not isinstance(error, ParamValidationError)


def is_inconclusive(error: BaseException) -> bool:
    """Whether both a bad message and a faulty environment cause this error. `held_messages.py` decides which it was."""
    if isinstance(error, (InconclusiveError, *NO_ANSWER)) or getattr(error, "is_inconclusive", False):
        return True
    if not isinstance(error, ClientError):
        return False
    name = code(error)
    if error.operation_name in _DYNAMODB and name in ("ResourceNotFoundException", "ValidationException"):
        return True
    return "AccessDenied" in name or name == "LimitExceededException" or is_temporary(error)


def is_temporary(error: BaseException) -> bool:
    """Whether an inconclusive error can hit some good messages and spare others for minutes."""
    if isinstance(error, ClientError):
        return is_server_fault(error) or "KMS" in str(error)  # DynamoDB caches a table's key for five minutes
    return error.is_temporary if isinstance(error, InconclusiveError) else isinstance(error, NO_ANSWER)
