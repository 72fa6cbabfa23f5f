"""Workers that do nothing about basic.cancel. The argument names the library and the queue."""

import asyncio
import os
import sys
import time
from pathlib import Path

URL = os.environ["AMQP_URL"]
QUEUE = sys.argv[1]


def work(job):
    marker = Path(os.environ["MARKERS"], QUEUE)
    if job == "slow" and not marker.exists():
        marker.touch()
        time.sleep(int(os.environ["SLOW_SECONDS"]))
        job = "late"
    os.write(1, f"received {job}\n".encode())


def with_pika():
    import pika

    def handle(channel, method, _properties, body):
        work(body.decode())
        channel.basic_ack(method.delivery_tag)

    channel = pika.BlockingConnection(pika.URLParameters(URL)).channel()
    channel.basic_qos(prefetch_count=1)
    channel.basic_consume(QUEUE, handle)
    channel.start_consuming()


async def with_aio_pika():
    import aio_pika

    async def handle(message):
        async with message.process():
            await asyncio.to_thread(work, message.body.decode())

    connection = await aio_pika.connect_robust(URL)
    channel = await connection.channel()
    await channel.set_qos(prefetch_count=1)
    queue = await channel.declare_queue(QUEUE, durable=True)
    await queue.consume(handle)
    await asyncio.Future()


async def with_faststream():
    from faststream.rabbit import QueueType, RabbitBroker, RabbitQueue

    broker = RabbitBroker(URL, logger=None)

    @broker.subscriber(RabbitQueue(QUEUE, queue_type=QueueType.QUORUM, durable=True))
    def handle(job: str):
        work(job)

    await broker.start()
    await asyncio.Future()


def with_celery():
    from celery import Celery

    app = Celery(broker=URL)
    app.conf.update(task_acks_late=True, task_default_queue_type="quorum")
    app.task(work, name="work")
    app.worker_main(["worker", "--concurrency", "1"])


def with_dramatiq():
    import dramatiq
    from dramatiq.brokers.rabbitmq import RabbitmqBroker

    broker = RabbitmqBroker(url=URL)
    dramatiq.actor(work, queue_name=QUEUE, broker=broker)
    dramatiq.Worker(broker, worker_threads=1).start()
    time.sleep(3600)


WORKERS = {
    "pika": with_pika,
    "aio-pika": lambda: asyncio.run(with_aio_pika()),
    "faststream": lambda: asyncio.run(with_faststream()),
    "celery": with_celery,
    "dramatiq": with_dramatiq,
}
WORKERS[QUEUE]()
