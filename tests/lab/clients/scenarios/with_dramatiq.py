import time

import dramatiq
from dramatiq.brokers.rabbitmq import RabbitmqBroker

from scenarios import URL, scenario, within


def work(broker, seconds, until=lambda: False):
    worker = dramatiq.Worker(broker, worker_threads=1, worker_timeout=100)
    worker.start()
    within(seconds, until)
    worker.stop()


@scenario
def priorities():
    """Dramatiq: priorities, a delay and a task that fails"""
    broker, done = RabbitmqBroker(url=URL, max_priority=10, confirm_delivery=True), []
    task = dramatiq.actor(lambda name: done.append(name.lower()), actor_name="task", broker=broker, max_retries=0)
    task.send_with_options(args=("delayed",), delay=4000)
    for name, priority in (("none", None), ("low", 1), ("high", 9), (0, 10)):
        task.send_with_options(args=(name,), broker_priority=priority)
    work(broker, 20, lambda: "delayed" in done)
    time.sleep(1)
    return done, broker.get_queue_message_counts("default")


@scenario
def restarts():
    """Dramatiq: a task for tomorrow, and 23 restarts of its worker"""
    broker = RabbitmqBroker(url=URL)
    remind = dramatiq.actor(lambda: None, actor_name="remind", queue_name="reminders", broker=broker)
    remind.send_with_options(delay=86_400_000)
    for _ in range(23):
        work(broker, 0.5)
    time.sleep(1)
    return broker.get_queue_message_counts("reminders")
