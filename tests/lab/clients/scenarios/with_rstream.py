import asyncio

from rstream import AMQPMessage, CompressionType, Consumer, Producer

from scenarios import LOGIN, scenario


@scenario
async def quick_start():
    """rstream: plain bytes, a compressed batch and a stored offset in a new stream with a size limit"""
    login = {key: LOGIN[key] for key in ("host", "vhost", "username", "password")} | {"port": LOGIN["stream_port"]}
    received, interruptions = [], []
    async with Producer(**login) as producer, Consumer(**login, on_close_handler=interruptions.append) as consumer:
        await producer.create_stream("events", {"max-length-bytes": 100_000_000})
        await consumer.subscribe("events", lambda body, _: received.append(body))
        for _ in range(24):  # longer than the plugin takes to look at a new stream
            await producer.send_wait("events", b"21.5 degrees")
            await asyncio.sleep(0.5)
        await producer.send_sub_entry("events", [AMQPMessage(body=b"x")] * 6, CompressionType.Gzip)
        await consumer.store_offset("events", "reader", 7)
        await asyncio.sleep(3)
        return len(received), len(interruptions), await consumer.query_offset("events", "reader")
