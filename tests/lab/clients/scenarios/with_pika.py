import pika
from pika.exceptions import ChannelClosedByBroker, NackError, UnroutableError

from scenarios import URL, scenario, within


def channel(queue="", **arguments):
    opened = pika.BlockingConnection(pika.URLParameters(URL)).channel()
    if queue:
        opened.queue_declare(queue, durable=True, arguments=arguments)
    return opened


def send(to, queue, bodies, **properties):
    """With confirms. Returns how many were nacked."""
    confirming, nacked = to.connection.channel(), 0
    confirming.confirm_delivery()
    for body in bodies:
        try:
            confirming.basic_publish("", queue, str(body), pika.BasicProperties(**properties))
        except NackError:
            nacked += 1
    return nacked


def take(source, queue, seconds=2, **options):
    found = []
    for method, _, body in source.consume(queue, inactivity_timeout=seconds, **{"auto_ack": True, **options}):
        if not method:
            break
        found.append(body.decode())
    source.cancel()
    return found


def refusal(act):
    try:
        act()
    except ChannelClosedByBroker as error:
        return error.reply_text.split()[0]
    return "accepted"


@scenario
def work_queue():
    """pika: a work queue with a requeue"""
    one = channel("work")
    send(one, "work", "abc", delivery_mode=2)
    one.basic_nack(one.basic_get("work")[0].delivery_tag)
    one.connection.sleep(0.5)
    return take(one, "work")


@scenario
def topics():
    """pika: topics, with a server-named queue"""
    one = channel()
    one.exchange_declare("logs", "topic")
    queue = one.queue_declare("", exclusive=True).method.queue
    one.queue_bind(queue, "logs", "*.error")
    for key in ("kern.error", "kern.info"):
        one.basic_publish("logs", key, key)
    return take(one, queue)


@scenario
def mandatory():
    """pika: an unroutable mandatory message"""
    one = channel()
    one.confirm_delivery()
    try:
        one.basic_publish("amq.direct", "nowhere", "x", mandatory=True)
    except UnroutableError:
        return "returned"
    return "dropped"


@scenario
def retry():
    """pika: a retry through a TTL and a dead-letter exchange"""
    one = channel("retried")
    channel("wait", **{"x-message-ttl": 200, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "retried"})
    send(one, "wait", "a")
    return take(one, "retried", 3)


@scenario
def transaction():
    """pika: transactions in a lazy queue"""
    one = channel("lazy", **{"x-queue-mode": "lazy"})
    one.tx_select()
    for body, end in (("kept", one.tx_commit), ("undone", one.tx_rollback)):
        one.basic_publish("", "lazy", body)
        end()
    return take(channel(), "lazy")


@scenario
def exclusive_consumer():
    """pika: a second consumer beside an exclusive one"""
    first = channel("mine")
    first.basic_consume("mine", print, exclusive=True)
    return refusal(lambda: channel().basic_consume("mine", print)), first.is_open


@scenario
def delete_if_unused():
    """pika: deleting a queue with `if_unused`"""
    one = channel("used")
    tag = one.basic_consume("used", print)
    while_used = refusal(lambda: channel().queue_delete("used", if_unused=True))
    one.basic_cancel(tag)
    return while_used, refusal(lambda: one.queue_delete("used", if_unused=True))


def by_priority(most, priorities):
    one = channel(f"priorities-{most}", **{"x-max-priority": most})
    for priority in priorities:
        send(one, f"priorities-{most}", [priority], priority=priority)
    return ", ".join(take(one, f"priorities-{most}"))


@scenario
def priorities():
    """pika: priorities, some missing and some above the maximum"""
    return by_priority(10, (None, 1, 10, 200, 5, 0))


@scenario
def close_priorities():
    """With `x-max-priority: 255`, messages of priority 100, 101 and 200 arrive as"""
    return by_priority(255, (100, 101, 200))


@scenario
def requeued_priority():
    """With `x-max-priority`, a message of priority 1 is requeued while one of 9 waits"""
    one = channel("requeued", **{"x-max-priority": 10})
    send(one, "requeued", [1], priority=1)
    held = one.basic_get("requeued")[0]
    send(one, "requeued", [9], priority=9)
    one.basic_nack(held.delivery_tag)
    one.connection.sleep(0.5)
    return f"Delivers {take(one, 'requeued')[0]} first"


@scenario
def priority_zero():
    """Without `x-max-priority`, a message of priority 0 is followed by one without a priority"""
    one = channel("unranked")
    for priority in (0, None):
        send(one, "unranked", [priority], priority=priority)
    return "Keeps their order" if take(one, "unranked") == ["0", "None"] else "Reverses them"


@scenario
def max_length():
    """A queue with `x-max-length: 2` and no dead-letter exchange gets 10 messages"""
    one = channel("short", **{"x-max-length": 2})
    send(one, "short", range(10))
    return "Keeps the newest" if take(one, "short")[-1] == "9" else "Keeps the oldest"


@scenario
def drop_head():
    """pika: `x-overflow: drop-head`"""
    one = channel("newest", **{"x-max-length": 2, "x-overflow": "drop-head"})
    return send(one, "newest", range(10)), take(one, "newest")


@scenario
def reject_publish_dlx():
    """A queue with a dead-letter exchange has `x-overflow: reject-publish-dlx`"""
    one, overflow = channel("overflow"), {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "overflow"}
    try:
        channel("full", **{"x-max-length": 1, "x-overflow": "reject-publish-dlx"}, **overflow)
    except ChannelClosedByBroker:
        return "Refuses the declaration"

    assert send(one, "full", range(10))
    return "Nacks and dead-letters" if take(one, "overflow") else "Only nacks"


@scenario
def poison():
    """Consumers stop 25 times while they hold a message"""
    send(channel("poison"), "poison", "a")
    for _ in range(25):
        with pika.BlockingConnection(pika.URLParameters(URL)) as connection:
            if not next(connection.channel().consume("poison", inactivity_timeout=5))[0]:
                return "Dead-letters it"
    return "Keeps it"


@scenario
def unroutable_dead_letters():
    """A dead letter cannot be routed"""
    one = channel("source", **{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "later"})
    send(one, "source", "a")
    one.basic_reject(one.basic_get("source")[0].delivery_tag, requeue=False)
    one.connection.sleep(2)
    later = channel("later")
    has_arrived = within(45, lambda: later.queue_declare("later", passive=True).method.message_count)
    return "Keeps it" if has_arrived else "Drops it"


@scenario
def unlimited_prefetch():
    """A consumer without a prefetch limit acknowledges none of 2,100 messages"""
    one = channel("many")
    for _ in range(2100):
        one.basic_publish("", "many", "x")
    return f"Gets {len(take(one, 'many', 5, auto_ack=False)):,}"


@scenario
def soft_limit():
    """A queue of length 10 rejects publishes"""
    one = channel("soft", **{"x-max-length": 10, "x-overflow": "reject-publish"})
    one.confirm_delivery()

    def accepts():
        one.connection.sleep(0.3)  # for the queue to tell its publisher
        try:
            one.basic_publish("", "soft", "x")
        except NackError:
            return False
        return True

    taken = sum(accepts() for _ in range(13))
    left = taken
    while left and not accepts():
        one.basic_get("soft", auto_ack=True)
        left -= 1
    return f"Takes {taken}, resumes at {left}"


def verdict(*acts):
    return ", ".join(sorted({"Accepts" if refusal(act) == "accepted" else "Refuses" for act in acts}))


@scenario
def redeclaration():
    """A durable queue is redeclared as exclusive or transient"""
    channel("lasting")
    return verdict(
        lambda: channel().queue_declare("lasting", exclusive=True),
        lambda: channel().queue_declare("lasting", durable=False),
    )


@scenario
def unchecked_priority():
    """`x-max-priority` is invalid, or changed in a redeclaration"""
    channel("ranked", **{"x-max-priority": 3})
    return verdict(
        lambda: channel("ranked", **{"x-max-priority": 5}),
        lambda: channel("ranked-by-text", **{"x-max-priority": "3"}),
    )
