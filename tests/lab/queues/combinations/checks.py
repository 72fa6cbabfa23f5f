"""What must hold after any actions. Each check leaves the queue as the next one needs it."""

from pika.spec import Basic, Queue

from tests.lab.queues.combinations.actions import start_consumer
from tests.lab.queues.combinations.clients import Collector
from tests.lab.queues.combinations.features import LENGTH
from tests.lab.queues.combinations.wire import ChannelClosedError, wait_until


def running_consumers_get_what_is_ready(case):
    def is_served():
        for worker in case.workers:
            worker.acknowledge_all()
        return not case.consumers() or case.declare().message_count == 0

    wait_until(is_served, lambda: f"running consumers get nothing: {case.declare()}")


def consumers_end_with_their_channels(case):
    for worker in case.workers:
        worker.close()
    wait_until(lambda: case.declare().consumer_count == 0, lambda: f"a consumer remains: {case.declare()}")


def every_message_is_accounted_for(case):
    case.collector = Collector(case)
    case.release_dead_letters()
    _await_balance(case)


def a_fresh_message_and_its_dead_letter_get_through(case):
    """No earlier letter has stopped the queue's dead-lettering."""
    ledger = case.ledger
    worker = case.workers[0]
    ledger.purged = 0
    ledger.excused = set(ledger.published)

    wait_until(case.publishers[0].publish, lambda: "the empty queue refuses a fresh message")
    start_consumer(worker)

    def is_held_or_expired():
        worker.sync()
        case.collector.wire.sync()
        return worker.held or ledger.is_balanced()

    wait_until(is_held_or_expired, lambda: "a fresh message does not arrive")
    if worker.held:
        worker.settle(Basic.Reject(min(worker.held), requeue=False))
    worker.close()
    _await_balance(case)


def _await_balance(case):
    ledger = case.ledger
    worker = case.workers[0]

    def is_balanced():
        if not worker.running():
            start_consumer(worker, auto_ack=True)
        worker.sync()
        case.collector.wire.sync()
        case.unconfirmed.wire.sync()
        return ledger.is_balanced()

    wait_until(is_balanced, lambda: f"{ledger.describe_loss()}; the queues hold {case.team.contents() or 'nothing'}")
    wait_until(
        lambda: is_balanced() and not case.team.contents(),
        lambda: f"the queues do not become empty: {case.team.contents()}",
    )

    ledger.check_refusals()
    ledger.check_copies(resends=case.leader_moves + case.restarts, has_late_acknowledgments=case.ever_has("timeout"))


def the_queue_drops_only_if_it_asked_to(case):
    """A policy's drop-head applies some seconds after the last held letter has left."""
    wait_until(lambda: case.team.drops_head(case.queue) == case.drops_head(), lambda: "it has the wrong overflow")


def the_empty_queue_accepts_its_publishers(case):
    for publisher in case.publishers:
        wait_until(publisher.publish, lambda: "the empty queue refuses a publisher that was connected all along")


def the_limit_applies(case):
    if case.has("ttl", "queue"):  # how many fit would depend on the publisher's speed
        return

    publish = case.publishers[0].publish
    if case.has("limit") and not case.drops_head():
        assert not all(publish() for _ in range(10 * LENGTH)), "the queue takes ten times its limit"
        wait_until(lambda: case.declare().message_count >= LENGTH, lambda: f"full too early: {case.declare()}")
    else:
        assert all(publish() for _ in range(LENGTH + 2)), "a queue that should never refuse a message did"
        kept = LENGTH if case.has("limit") else LENGTH + 2 + len(case.publishers)
        wait_until(lambda: case.declare().message_count == kept, lambda: f"expected {kept} messages: {case.declare()}")


def the_unused_queue_can_be_deleted(case):
    def is_deleted():
        try:
            return case.admin.call(Queue.Delete(queue=case.queue, if_unused=True))
        except ChannelClosedError as error:
            case.note(error)
            case.admin.open_channel()
            return False

    if not case.has("single_active"):
        case.workers[0].get()
    wait_until(is_deleted, lambda: "if-unused does not delete a queue without consumers")


CHECKS = (
    running_consumers_get_what_is_ready,
    consumers_end_with_their_channels,
    every_message_is_accounted_for,
    consumers_end_with_their_channels,
    a_fresh_message_and_its_dead_letter_get_through,
    consumers_end_with_their_channels,
    the_queue_drops_only_if_it_asked_to,
    the_empty_queue_accepts_its_publishers,
    the_limit_applies,
    the_unused_queue_can_be_deleted,
)
