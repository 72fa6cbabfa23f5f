"""What ordinary clients do, in random order. The pauses here only vary the history: no verdict depends on them."""

import random
import time
from concurrent.futures import ThreadPoolExecutor

from pika.spec import Basic, Queue

from tests.lab.queues.combinations.features import LAPS, LENGTH
from tests.lab.queues.combinations.team import SECOND
from tests.lab.queues.combinations.wire import wait_until

STEPS = 20
"""Before the change of policy, and again after it."""
BATCH = 100
"""Well above the 33 commands from which a channel holds acknowledgments back."""


def _message_options(case):
    options = {}
    if case.has("priority"):
        options["priority"] = case.rng.choice([None, 0, 1, 5, 9])
    if case.has("ttl", "message"):
        options["expiration"] = case.rng.choice([None, "100", "1500", "60000"])
    if case.has("delayed_exchange"):
        options |= {"exchange": "later", "headers": {"x-delay": case.rng.choice([0, 200, 1000])}}
    return options


def _send_to_both_queues(case, client):
    queues = case.rng.choices([case.queue, case.queue, SECOND], k=case.rng.randint(1, 5))
    return [client.send(queue, **({} if queue == SECOND else _message_options(case))) for queue in queues]


def _linger(worker, seconds, until):
    deadline = time.monotonic() + seconds
    while not until() and time.monotonic() < deadline:
        time.sleep(0.05)
        worker.sync()


def _take_over(case, worker):
    """Makes the worker the only consumer."""
    for other in case.workers:
        other.cancel()
    start_consumer(worker)


def start_consumer(worker, **options):
    """For a consumer that conflicts with no other. The queue may need a moment to notice a closed channel."""
    wait_until(lambda: worker.consume(**options), lambda: "a consumer is refused, but no other conflicts with it")


def publish(case, _worker):
    publisher = case.rng.choice(case.publishers)
    for _ in range(case.rng.choice([1, 2, 4, 8])):
        publisher.publish(**_message_options(case))


def fill(case, _worker):
    """Both publishers are known to the queue when it becomes full."""
    case.publishers[1].publish()
    for _ in range(LENGTH + 3):
        case.publishers[0].publish()


def burst(case, _worker):
    case.unconfirmed.burst(case.rng.choice([1, LENGTH, 10 * LENGTH]))


def tap(case, _worker):
    if case.tap.queue:
        case.tap.leave()
    else:
        case.tap.join()


def restart(case):
    """The queue holds messages and dead letters meanwhile. Its consumers leave first, as in a planned stop."""
    for worker in case.workers:
        worker.close()
    wait_until(lambda: case.declare().consumer_count == 0, lambda: f"a consumer remains: {case.declare()}")

    case.note("the queue restarts")
    case.team.restart(case.queue)
    case.restarts += 1


def transact(case, worker):
    client = case.rng.choice([worker, case.publishers[1]])
    published = _send_to_both_queues(case, client)
    if case.rng.random() < 0.2:
        client.roll_back(published)
    elif client.held:
        client.settle(Basic.Ack(min(client.held)), published)
    else:
        client.commit(published)


def consume(case, worker):
    options = {
        "auto_ack": case.has("auto_ack") and case.rng.random() < 0.4,
        "exclusive": case.has("exclusive") and case.rng.random() < 0.6,
        "arguments": {"x-priority": case.rng.choice([0, 5, 10])} if case.has("consumer_priority") else None,
    }
    conflicts = any(options["exclusive"] or other.exclusive for other in case.consumers())
    if not conflicts:
        start_consumer(worker, **options)
    elif worker.consume(**options):
        assert case.ever_has("timeout"), "an exclusive consumer shares its queue"


def get(case, worker):
    worker.get(auto_ack=case.has("auto_ack") and case.rng.random() < 0.5)


def settle(case, worker):
    share = case.rng.random()
    multiple = case.rng.random() < 0.5
    requeue = case.rng.random() < 0.65
    holder = worker if worker.held else max(case.workers, key=lambda other: len(other.held))
    if holder.held:
        tag = list(holder.held)[int(share * len(holder.held))]
        methods = [Basic.Ack(tag, multiple), Basic.Nack(tag, multiple, requeue), Basic.Reject(tag, requeue)]
        holder.settle(case.rng.choice(methods))


def requeue_batch(case, worker):
    """A consumer takes more than the queue's limit, and gives it all back."""
    _take_over(case, worker)
    fill(case, worker)
    worker.sync()
    if worker.held and case.rng.random() < 0.5:
        worker.settle(Basic.Nack(max(worker.held), multiple=True, requeue=True))
    else:
        worker.close()


def finish_batch(case, worker):
    """A worker takes a whole batch, acknowledges each message, and closes at once."""
    worker.set_prefetch(BATCH)
    _take_over(case, worker)

    # A commit merges one consumer's acknowledgments into one command, but not those of basic.get.
    polls = case.has("tx") and not case.has("single_active")
    if polls:
        worker.cancel()

    for _ in range(BATCH):
        case.publishers[0].publish()
        if polls:
            worker.get()
    _linger(worker, 1, until=lambda: len(worker.held) >= BATCH)

    worker.acknowledge_each()
    if case.has("batch", "connection"):
        worker.close_connection()
    else:
        worker.close()


def fail_repeatedly(case, worker):
    """A consumer fails on every message, well beyond the low delivery limit."""
    _take_over(case, worker)
    case.publishers[0].publish()
    for _ in range(6 + LAPS * case.has("dlx", "self")):
        _linger(worker, 1.2, until=lambda: worker.held)
        if not worker.held:
            return
        for tag in list(worker.held):
            if tag in worker.held:  # unless the channel was closed meanwhile
                worker.settle(Basic.Reject(tag, requeue=True))


def acknowledge_late(case, worker):
    """A handler outlasts the consumer timeout, and its application then consumes again."""
    worker.acknowledge_all()
    _take_over(case, worker)
    case.publishers[0].publish()
    _linger(worker, 3, until=lambda: not worker.running())
    worker.acknowledge_all()
    consume(case, worker)


def cancel(_case, worker):
    worker.cancel()


def close(_case, worker):
    worker.close()


def crash(_case, worker):
    worker.crash()


def recover(_case, worker):
    worker.recover()


def set_prefetch(_case, worker):
    worker.set_prefetch()


def redeclare(case, _worker):
    case.declare()


def pause(case, _worker):
    time.sleep(case.rng.choice([0.2, 0.6, 1.6]))


def purge(case, _worker):
    count = case.admin.call(Queue.Purge(queue=case.queue)).message_count
    case.note("purged", count)
    case.ledger.purged += count


def move_leader(case, worker):
    """Messages and acknowledgments are in flight meanwhile."""
    with ThreadPoolExecutor(1) as pool:
        moved = pool.submit(case.team.move_leader, case.queue, case.rng.choice([1, 2]))
        for _ in range(4):
            case.rng.choice(case.publishers).publish(**_message_options(case))
            worker.sync()
            settle(case, worker)

    case.note("moving the leader:", moved.result())
    case.leader_moves += moved.result() == "ok"


def change_policy(case, worker):
    """Meanwhile the queue is full, and has messages in as many states as it can."""
    _take_over(case, worker)
    fill(case, worker)
    worker.cancel()
    for requeue in (False, True):
        if worker.held:
            worker.settle(Basic.Reject(min(worker.held), requeue))

    for _ in range(LENGTH + 3):
        case.publishers[0].publish()
    case.change_policy()


def _weights(case):
    return {
        publish: 5,
        consume: 3,
        settle: 8,
        requeue_batch: 1,
        get: 0 if case.has("single_active") else 2,  # docs/clients.md lists the refusal as a difference
        transact: 4 * case.has("tx"),
        fail_repeatedly: 1.5 * case.has("delivery_limit", "low"),
        acknowledge_late: 1.5 * case.has("timeout"),
        purge: 0.7 * case.has("purge"),
        move_leader: 1.5 * case.has("moving_leader"),
        burst: 3 * case.has("unconfirmed"),
        tap: 3 * case.has("taps"),
        cancel: 2,
        close: 1,
        crash: 1,
        recover: 0.7,
        set_prefetch: case.has("prefetch"),
        redeclare: 1,
        pause: 1,
    }


def _random_steps(case, script):
    weights = _weights(case)
    for action in script.choices(list(weights), list(weights.values()), k=STEPS):
        case.rng.seed(script.random())
        case.note("--", action.__name__)
        action(case, case.rng.choice(case.workers))
        for worker in case.workers:
            worker.sync()


def act(case):
    """The seed gives the same actions on every run, however many random choices each of them then needs."""
    script = random.Random(case.combination.seed)
    _random_steps(case, script)
    if case.has("batch"):
        finish_batch(case, case.workers[1])
    if not case.has("policy", "no", "constant"):
        change_policy(case, case.workers[0])
    if case.has("restart"):
        restart(case)
    _random_steps(case, script)
