"""The applications of a case. They record in its ledger what they send and get."""

from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count

from pika.spec import Basic, BasicProperties, Channel, Confirm, Queue, Tx

from rabbitmq_ec2.cluster.limits import DEAD_LETTER
from tests.lab.queues.combinations.features import BODY, LAPS
from tests.lab.queues.combinations.team import SECOND, SUBSCRIBER, TAPPED
from tests.lab.queues.combinations.wire import ChannelClosedError, ConnectionClosedError

ROLLED_BACK = "transaction rolled back"
PARTLY_COMMITTED = "partial tx completion"
TIMED_OUT = "timed out"
IN_USE = "in exclusive use"


@dataclass
class Consumer:
    auto_ack: bool
    exclusive: bool
    canceled_by: str = ""


class Client:
    """Publishes and consumes on one channel, with confirms or in transactions."""

    def __init__(self, case, name, *, transactional):
        self.case = case
        self.name = name
        self.transactional = transactional
        self._tags = count()
        self._is_get_acknowledged = False
        self._connect()

    def _connect(self):
        self.wire = self.case.connect(self._receive)
        self._open()

    def _open(self):
        self.held = {}
        self.consumers = {}
        self._has_ignored_cancel = False
        self.wire.open_channel()
        self.wire.call(Tx.Select() if self.transactional else Confirm.Select())
        if self.case.has("prefetch"):
            self.set_prefetch()

    def note(self, *words):
        self.case.note(self.name, *words)

    def running(self):
        return {tag: consumer for tag, consumer in self.consumers.items() if not consumer.canceled_by}

    @contextmanager
    def surviving(self, *refusals):
        """Opens a new channel after one of these refusals, or after a consumer timeout."""
        expected = (*refusals, TIMED_OUT) if self.case.ever_has("timeout") else refusals
        try:
            yield
        except ChannelClosedError as error:
            self.note("loses its channel:", error)
            is_disconnected = isinstance(error, ConnectionClosedError)
            is_undeserved = is_disconnected and not self._has_ignored_cancel
            if is_undeserved or not any(text in str(error) for text in expected):
                raise

            if self._would_lose_deliveries():
                self.case.ledger.excuse_outstanding()

            if is_disconnected:
                self.wire.cut()
                self._connect()
            else:
                self._open()

    def _would_lose_deliveries(self):
        """Automatic acknowledgment gives up what is in flight when a channel ends."""
        return any(consumer.auto_ack for consumer in self.running().values())

    def sync(self):
        with self.surviving():
            self.wire.sync()

    def close(self):
        if self._would_lose_deliveries():
            self.cancel()

        self.note("closes its channel")
        with self.surviving():
            self.wire.call(Channel.Close(200, "", 0, 0))
            self._open()

    def close_connection(self):
        self.note("closes its connection")
        with self.surviving():
            self.wire.close()
            self._connect()

    def crash(self):
        if self._would_lose_deliveries():
            self.cancel()

        self.sync()
        self.note("crashes")
        self.wire.cut()
        self._connect()

    # -- Publishing --

    def send(self, queue, exchange="", **properties):
        message = self.case.ledger.new_message()
        self.note("publishes", message, "to", exchange or queue, properties or "")
        self.wire.publish(exchange, queue, BODY, BasicProperties(delivery_mode=2, message_id=message, **properties))
        return message

    def publish(self, **options):
        """Whether the broker took one message for the queue under test."""
        ledger = self.case.ledger
        message = self.send(self.case.queue, **options)
        if self.transactional:
            self.commit([message])
        else:
            with self.surviving():
                answer = self.wire.answer("a publish")
                self.note("gets", answer.NAME)
                (ledger.confirmed if isinstance(answer, Basic.Ack) else ledger.refused).add(message)
        return message in ledger.confirmed

    def commit(self, published, acknowledged=()):
        """What a refused commit consumed stays outstanding, so the queue has to deliver it again."""
        ledger = self.case.ledger
        refusals = (ROLLED_BACK, PARTLY_COMMITTED) if published and self.case.ever_has("limit") else ()
        self.note("commits")
        with self.surviving(*refusals):
            try:
                self.wire.call(Tx.Commit())
            except ChannelClosedError as error:
                if ROLLED_BACK in str(error):
                    ledger.refused.update(published)
                elif TIMED_OUT in str(error):  # before or after the commit took effect
                    ledger.acknowledged.update(acknowledged)
                raise

            ledger.confirmed.update(published)
            ledger.acknowledged.update(acknowledged)

    def roll_back(self, published):
        self.note("rolls back")
        self.case.ledger.refused.update(published)
        with self.surviving():
            self.wire.call(Tx.Rollback())

    # -- Consuming --

    def set_prefetch(self, prefetch=None):
        prefetch = prefetch or self.case.rng.choice([1, 3, 10])
        self.note("sets prefetch", prefetch)
        with self.surviving():
            self.wire.call(Basic.Qos(prefetch_count=prefetch, global_qos=self.case.has("prefetch", "global")))

    def consume(self, *, auto_ack=False, exclusive=False, arguments=None):
        """Whether the broker admitted the consumer."""
        paused = [tag for tag, old in self.consumers.items() if old.canceled_by and old.auto_ack == auto_ack]
        tag = paused[-1] if paused and self.case.has("same_tag") else f"{self.name}{next(self._tags)}"
        self.note("consumes as", tag, f"{auto_ack=} {exclusive=}", arguments or "")

        options = {"no_ack": auto_ack, "exclusive": exclusive, "arguments": arguments}
        with self.surviving(IN_USE):
            self.consumers[tag] = Consumer(auto_ack, exclusive)  # frames for a reused tag can precede the answer
            try:
                self.wire.call(Basic.Consume(queue=self.case.queue, consumer_tag=tag, **options))
            except ChannelClosedError as error:
                if IN_USE in str(error):
                    del self.consumers[tag]
                raise
            self._has_ignored_cancel = False
        return tag in self.running()

    def cancel(self):
        with self.surviving():
            for tag, consumer in self.running().items():
                self.note("cancels", tag)
                self.wire.call(Basic.Cancel(tag))
                consumer.canceled_by = consumer.canceled_by or "client"

    def get(self, *, auto_ack=False):
        self.note("calls basic.get", f"{auto_ack=}")
        self._is_get_acknowledged = auto_ack
        with self.surviving():
            self.wire.call(Basic.Get(queue=self.case.queue, no_ack=auto_ack))

    def settle(self, method, published=()):
        """Sends an ack, nack or reject. In a transaction, commits it together with what was `published`."""
        last = method.delivery_tag
        tags = [tag for tag in self.held if tag <= last] if getattr(method, "multiple", False) else [last]
        messages = [self.held.pop(tag) for tag in tags]
        self.note("sends", method.NAME, *messages, "with requeue" if getattr(method, "requeue", False) else "")
        self.wire.send(method)

        self._conclude(published, messages if isinstance(method, Basic.Ack) else [])

    def acknowledge_each(self):
        """Sends one acknowledgment for each delivery, faster than the queue can answer them."""
        held, self.held = self.held, {}
        self.note("acknowledges each of", *held.values())
        self.wire.send(*(Basic.Ack(tag) for tag in held))

        results = [self.send(SECOND)] if self.transactional else []
        self._conclude(results, list(held.values()))

    def _conclude(self, published, acknowledged):
        if self.transactional:
            self.commit(published, acknowledged)
        else:
            self.case.ledger.acknowledged.update(acknowledged)

    def acknowledge_all(self):
        self.sync()
        if self.held:
            self.settle(Basic.Ack(max(self.held), multiple=True))

    def recover(self):
        self.note("calls basic.recover")
        with self.surviving():
            self.wire.call(Basic.Recover(requeue=True))
            self.held.clear()

    def _receive(self, method, properties):
        if isinstance(method, Basic.GetOk):
            self._take(method, properties, self._is_get_acknowledged)
            return

        tag = method.consumer_tag
        consumer = self.consumers[tag]
        assert consumer.canceled_by != "broker", f"{method.NAME} for consumer {tag}, which the broker has canceled"
        if isinstance(method, Basic.Deliver):
            self._take(method, properties, consumer.auto_ack)
        else:
            self.note("gets Basic.Cancel for", tag)
            assert self.case.ever_has("timeout"), f"the broker canceled consumer {tag} without a timeout"
            consumer.canceled_by = "broker"
            self._has_ignored_cancel = True

    def _take(self, method, properties, auto_ack):
        ledger = self.case.ledger
        message = properties.message_id
        death = ledger.last_death(properties)
        self.note("receives", message, getattr(method, "consumer_tag", ""), death.get("reason", ""))

        is_spinning = method.exchange == "self" and death.get("reason") == "delivery_limit" and death["count"] > LAPS
        assert not is_spinning, f"poison message {message} keeps being dead-lettered into its own queue"

        ledger.delivered.add(message)
        if auto_ack:
            ledger.acknowledged[message] += 1
        else:
            self.held[method.delivery_tag] = message


class UnconfirmedPublisher:
    """Awaits no confirms. The broker has to keep each message that it does not return."""

    def __init__(self, case):
        self.case = case
        self.wire = case.connect(self._receive)
        self.wire.open_channel()

    def burst(self, size):
        for _ in range(size):
            message = self.case.ledger.new_message()
            self.case.note("U publishes", message)
            self.case.ledger.confirmed.add(message)
            properties = BasicProperties(delivery_mode=2, message_id=message)
            self.wire.publish("", self.case.queue, BODY, properties, mandatory=True)
        self.wire.sync()

    def _receive(self, _method, properties):
        self.case.note("U gets back", properties.message_id)
        self.case.ledger.confirmed.remove(properties.message_id)
        self.case.ledger.refused.add(properties.message_id)


class Tap:
    """A temporary queue on the dead-letter exchanges. A full one makes their letters wait until it leaves."""

    def __init__(self, case):
        self.case = case
        self.wire = case.connect()
        self.wire.open_channel()
        self.queue = ""

    def join(self):
        arguments = {"x-max-length": 0, "x-overflow": "reject-publish"} if self.case.has("taps", "full") else {}
        self.queue = self.wire.call(Queue.Declare(exclusive=True, arguments=arguments)).queue
        for exchange in TAPPED:
            self.wire.call(Queue.Bind(queue=self.queue, exchange=exchange))

    def leave(self):
        if not self.queue:
            return

        unbinding = [Queue.Unbind(queue=self.queue, exchange=exchange) for exchange in TAPPED]
        for method in self.case.rng.choice([unbinding, [Queue.Delete(queue=self.queue)]]):
            self.wire.call(method)
        self.queue = ""


class Collector:
    """Empties the other queues in which a message can end."""

    def __init__(self, case):
        self.case = case
        self.wire = case.connect(self._receive)
        self.wire.open_channel()
        for queue in (DEAD_LETTER, SECOND, SUBSCRIBER):
            self.wire.call(Basic.Consume(queue=queue, consumer_tag=queue))

    def _receive(self, method, properties):
        ledger = self.case.ledger
        message = properties.message_id
        self.wire.send(Basic.Ack(method.delivery_tag))
        if message not in ledger.published:  # left by an earlier case
            return

        self.case.note(method.consumer_tag, "has", message, ledger.last_death(properties).get("reason", ""))
        ledger.delivered.add(message)
        if method.consumer_tag == SUBSCRIBER:
            ledger.record_subscriber_copy(properties)
        elif method.consumer_tag == SECOND:
            ledger.acknowledged[message] += 1
        else:
            ledger.dead[message] += 1
