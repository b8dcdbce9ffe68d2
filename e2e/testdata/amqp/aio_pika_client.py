# usage: aio_pika_client.py URL QUEUE. Prints the results and errors of the client, with its default settings.
import asyncio
import sys

import aio_pika


async def main(url: str, queue: str) -> None:
    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel()

        async def publish(body: bytes) -> str:
            try:
                return type(await channel.default_exchange.publish(aio_pika.Message(body), queue)).__name__
            except aio_pika.exceptions.DeliveryError as err:
                return type(err).__name__

        print('large=' + await publish(b'x' * (2 << 20)))
        print('confirmed=' + await publish(b'confirmed'))
        job = await (await channel.get_queue(queue + '-jobs')).get(timeout=30)
        assert job is not None
        await job.ack()
        print('job=' + job.body.decode())
        print('ready', flush=True)
        await asyncio.to_thread(sys.stdin.readline)
        print('refused=' + await publish(b'refused'))


asyncio.run(main(sys.argv[1], sys.argv[2]))
