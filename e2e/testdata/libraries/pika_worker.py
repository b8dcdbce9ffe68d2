"""Runs jobs in a pool of threads."""
import contextlib
import json
import os
import time
from concurrent.futures import ThreadPoolExecutor

import fencerider
import pika
from pika.adapters.blocking_connection import BlockingChannel

from steps import PLAIN, QUEUE, Body, Director, connect, put, result, write


def work(channel: BlockingChannel, method: pika.spec.Basic.Deliver, properties: pika.BasicProperties, raw: bytes) -> None:
    body: Body = json.loads(raw)
    headers, later = properties.headers or {}, channel.connection.add_callback_threadsafe
    tags = [method.delivery_tag]

    def ack() -> None:
        later(lambda: tags and channel.basic_ack(tags.pop()))

    source = None if PLAIN else body.get('own', properties.headers)
    with contextlib.suppress(fencerider.LeaseLost, LookupError), fencerider.Job(source) as job, contextlib.ExitStack() as closing:
        if 'director' not in body:
            document = result(body['target'], headers)
            put(document, job.http)
            later(lambda: channel.basic_publish('', QUEUE, document, pika.BasicProperties(headers=job.amqp)))
        else:
            director = Director(body, headers)
            closing.callback(director.socket.close)
            closing.callback(director.lines.close)
            while command := director.next():
                answer = 'ok'
                try:
                    match command:
                        case ['wait']:
                            director.say('waiting')
                            job.sleep(3600)
                        case ['check']:
                            job.check()
                        case ['write', target]:
                            answer = write(result(target, headers), job.http, job.amqp)
                        case ['fail']:
                            raise LookupError('out of stock: token=hunter2')
                        case ['ack']:
                            ack()
                        case ['close']:
                            later(channel.close)
                            job.sleep(3600)
                        case ['fork']:
                            answer = wait_in_child(director, headers)
                except fencerider.LeaseLost:
                    answer = 'cancelled'
                director.say(answer)
    ack()


def wait_in_child(director: Director, headers: dict[str, object]) -> str:
    if child := os.fork():
        return 'cancelled' if os.waitpid(child, 0)[1] == 0 else 'failed'
    try:
        with fencerider.Job(headers) as job:
            director.say('waiting')
            job.sleep(3600)
    except fencerider.LeaseLost:
        os._exit(0)
    os._exit(1)


pool = ThreadPoolExecutor(8)
while True:
    with contextlib.suppress(pika.exceptions.AMQPError, OSError):
        jobs = connect().channel()
        jobs.basic_qos(prefetch_count=16)
        jobs.basic_consume(QUEUE + '-jobs', lambda *delivery: pool.submit(work, *delivery))
        jobs.start_consuming()
    time.sleep(0.2)
