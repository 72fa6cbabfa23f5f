"""A backup's report says in words why a queue could not be read."""

import pytest

from rabbitmq_ec2.cluster.backup.findings import UNREADABLE, Finding


@pytest.mark.parametrize(
    ("reason", "words"),
    [
        ("{queue_has_no_leader,[{message_backup_reader,catch_up}]}", "the queue has crashed or has no leader"),
        ("no_answer", "the queue did not answer"),
        ("{badmatch,[{osiris,get_stats}]}", "the queue could not be read and may have crashed; error code badmatch"),
        ("they are compressed, or not AMQP messages", "they are compressed, or not AMQP messages"),
    ],
)
def test_no_erlang_term_is_shown(reason, words):
    assert str(Finding(UNREADABLE, "shop", "orders", reason=reason)).endswith(f"orders in virtual host shop ({words})")
