"""Runs jobs as coroutines, whose requests share a pool of threads."""
import asyncio
import contextlib
import json
import os

import aio_pika
import fencerider
from aio_pika.abc import AbstractChannel, AbstractIncomingMessage

from steps import PLAIN, QUEUE, Body, Director, put, result, write


async def work(channel: AbstractChannel, message: AbstractIncomingMessage) -> None:
    body: Body = json.loads(message.body)
    job = fencerider.Job(None if PLAIN else body.get('own') or message.headers)
    director = None
    try:
        async with job:
            if 'director' in body:
                director = Director(body, message.headers)
                await obey(director, job, channel, message)
            else:
                document = result(body['target'], message.headers)
                await asyncio.to_thread(lambda: job.call(put, document, {}))
                await channel.default_exchange.publish(aio_pika.Message(document.encode(), headers={**job.amqp}), QUEUE)
    except fencerider.LeaseLost:
        if director:
            director.say('cancelled')
            await obey(director, job, channel, message)
    if not message.processed:
        await message.ack()


async def obey(director: Director, job: fencerider.Job, channel: AbstractChannel, message: AbstractIncomingMessage) -> None:
    while command := await asyncio.to_thread(director.next):
        answer = 'ok'
        match command:
            case ['wait']:
                director.say('waiting')
                await asyncio.sleep(3600)
            case ['check']:
                job.check()
            case ['write', target]:
                answer = await asyncio.to_thread(lambda: job.call(write, result(target, message.headers), {}, job.amqp))
            case ['ack']:
                await message.ack()
            case ['close']:
                tasks.append(asyncio.ensure_future(channel.close()))
                await asyncio.sleep(3600)
        director.say(answer)


async def consume() -> None:
    connection = await aio_pika.connect(os.environ['AMQP_URL'])
    channel = await connection.channel()

    async def take(message: AbstractIncomingMessage) -> None:
        tasks.append(asyncio.create_task(work(channel, message)))  # outlives the channel

    await channel.set_qos(16)
    await (await channel.get_queue(QUEUE + '-jobs')).consume(take)
    while not channel.is_closed:
        await asyncio.sleep(0.2)


async def main() -> None:
    while True:
        with contextlib.suppress(Exception, asyncio.CancelledError):
            await consume()
        await asyncio.sleep(0.2)


tasks: list[asyncio.Future[None]] = []
asyncio.run(main())
