"""The import path of `messaging.held_messages` up to release 0.4."""

from messaging.held_messages import LONG_SECONDS, SHORT_SECONDS, Evidence, Hold  # noqa: F401
