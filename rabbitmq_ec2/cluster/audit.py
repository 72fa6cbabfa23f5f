"""The names under which the nodes send the audit trail to CloudWatch Logs."""

from __future__ import annotations

SERVICE = "audit"

STREAM_PREFIX = "audit."
"""Before the node's name. A search for the trail then reads no other line, however many there are."""
