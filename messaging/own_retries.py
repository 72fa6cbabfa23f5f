"""Recognizes the dead letters of a framework that retries a job by publishing a copy and rejecting the original."""

from base64 import b64encode

from messaging.dead_letter import DeadLetter
from messaging.properties import text

ENVELOPE = r"O:36:\"Symfony\\Component\\Messenger\\Envelope\""
"""How Messenger's default serializer begins. It adds Base64 if the message is not valid UTF-8."""

STAMP_HEADER = "X-Message-Stamp-Symfony\\Component\\Messenger\\"
"""Written by its JSON serializer."""

REJECTED = "rejected"
"""The only reason that such a letter can have."""

# The last four characters of Base64 can depend on what follows.
_ENCODED = b64encode(ENVELOPE.encode()).decode()[:-4]


def may_be_retried(letter: DeadLetter) -> bool:
    """Whether Symfony Messenger has rejected it, so that its job may have succeeded since."""
    if letter.reason != REJECTED:
        return False

    has_stamp = any(text(name).startswith(STAMP_HEADER) for name in letter.headers)
    return has_stamp or letter.payload_start.startswith((ENVELOPE, _ENCODED))
