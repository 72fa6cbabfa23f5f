import aio_pika
from aio_pika.patterns import RPC, Master

from scenarios import URL, scenario


@scenario
async def quick_start():
    """aio-pika: the quick start"""
    async with await aio_pika.connect_robust(URL) as connection:
        channel = await connection.channel()
        queue = await channel.declare_queue("test_queue", auto_delete=True)
        await channel.default_exchange.publish(aio_pika.Message(b"hello"), "test_queue")
        async with queue.iterator() as messages, (message := await anext(messages)).process():
            return message.body


@scenario
async def patterns():
    """aio-pika: the RPC and Master patterns"""

    async def double(*, number):
        return 2 * number

    async with await aio_pika.connect_robust(URL) as connection:
        rpc, master = await RPC.create(await connection.channel()), Master(await connection.channel())
        await rpc.register("double", double, auto_delete=True)
        await master.create_worker("task", double, durable=True)
        await master.proxy.task(number=1)
        return await rpc.proxy.double(number=21)


@scenario
async def delete():
    """A queue is deleted with `if_empty`, which is aio-pika's default"""
    async with await aio_pika.connect(URL) as connection:
        queue = await (await connection.channel()).declare_queue("finished", durable=True)
        try:
            await queue.delete()
        except aio_pika.exceptions.ChannelPreconditionFailed:
            await (await (await connection.channel()).get_queue("finished")).delete(if_empty=False)
            return "Closes the channel"
        return "Deletes it"
