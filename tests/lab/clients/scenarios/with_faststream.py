from faststream.rabbit import RabbitBroker

from scenarios import URL, scenario


@scenario
async def request():
    """FastStream: a subscriber answers a request"""
    broker = RabbitBroker(URL, logger=None)

    @broker.subscriber("greetings")
    async def greet(name: str) -> str:
        return f"hello {name}"

    await broker.start()
    try:
        return await (await broker.request("world", "greetings")).decode()
    finally:
        await broker.stop()
