"""Consumes jobs like {"order_id": "..."} and debounces them: each revision of an order is indexed once, however many jobs request it.

    PYTHONPATH=../../../leaseclient/python fencerider dev --policy policy.yaml -- python3 reindex.py
"""
import json
import os

import fencerider
import pika
from pika.adapters.blocking_connection import BlockingChannel

from consumer import consume, give_up
from shop import QUEUE, Refused, Unavailable, ask


def build(order: dict[str, object], job: fencerider.Job) -> dict[str, object]:
    job.sleep(1)  # the work
    return {'words': str(order.get('title', '')).split()}


def reindex(order_id: str, job: fencerider.Job) -> str:
    order = ask('GET', order_id, None, {})
    entry = ask('GET', f'index:{order_id}', None, {})
    if entry.get('source_rev') == order.get('_rev'):
        return 'skipped'  # an earlier job has already indexed this revision
    entry |= build(order, job)  # publish any messages here, with publisher confirms
    entry |= {'order_id': order_id, 'source_rev': order.get('_rev')}
    ask('PUT', f'index:{order_id}', json.dumps(entry), job.http)
    return 'indexed'


def work(channel: BlockingChannel, method: pika.spec.Basic.Deliver, properties: pika.BasicProperties, body: bytes) -> None:
    order_id = json.loads(body)['order_id']
    try:
        with fencerider.Job(properties.headers) as job:
            print(reindex(order_id, job), order_id, flush=True)
        channel.basic_ack(method.delivery_tag)
    except fencerider.LeaseLost:
        channel.basic_nack(method.delivery_tag, requeue=True)
    except (Refused, Unavailable) as error:
        give_up(channel, method, properties, error)
        print(f'gave up {order_id}: {error}', flush=True)


consume(pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel(), QUEUE, work)
