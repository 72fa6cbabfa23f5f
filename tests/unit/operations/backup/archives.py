"""Backups from bytes."""

import io
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

from rabbitmq_ec2.operations.backup.stored import Backup

RELEASE_0_3 = Path(__file__).with_name("763b4b4.zip")
"""Taken by that commit's plugin and node code on RabbitMQ 4.3.6. Never regenerate it."""

RELEASE_0_4 = Path(__file__).with_name("b0769b4.zip")
"""Likewise, of the same queues. Its binding and its messages have values of many AMQP types."""

RELEASE_0_5 = Path(__file__).with_name("9ba9afa.zip")
"""Written by that commit's node code, from the messages of RELEASE_0_4 and a finding. It adds the stream `raw`, whose
two entries were encoded by hand as that commit's message_backup_stream.erl saves them. Never regenerate it."""

RELEASE_0_6 = Path(__file__).with_name("4caf491.zip")
"""Taken by that commit's plugin and node code: ready and delayed messages, and a job in a queue that expires. Never
regenerate it."""


def stored(content, time=datetime(2026, 1, 1, tzinfo=UTC), downloads=None):
    """`downloads` collects the size of each request."""

    def get_object(**request):
        first, last = map(int, request["Range"].removeprefix("bytes=").split("-"))
        if downloads is not None:
            downloads.append(last + 1 - first)
        return {"Body": io.BytesIO(content[first : last + 1])}

    s3 = SimpleNamespace(get_object=get_object, head_object=lambda **_: {"Metadata": {}})
    return Backup(
        s3, "backups", {"Key": "messages/old.zip", "VersionId": "1", "Size": len(content), "LastModified": time}
    )
