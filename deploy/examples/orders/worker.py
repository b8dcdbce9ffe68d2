"""Consumes jobs like {"order_id": "...", "seconds": 2} from the queue "jobs" with pika. It doesn't use the Fencerider library.

    fencerider dev --policy policy.yaml -- python3 worker.py
"""
import json
import os

import pika
from pika.adapters.blocking_connection import BlockingChannel

from consumer import consume, give_up
from shop import DONE, QUEUE, Refused, Unavailable, count


def work(channel: BlockingChannel, method: pika.spec.Basic.Deliver, properties: pika.BasicProperties, body: bytes) -> None:
    job = json.loads(body)
    print(f"worker {os.getpid()} starts {job['order_id']}", flush=True)
    try:
        count(job['order_id'], job.get('seconds', 0))
        channel.basic_publish('amq.topic', DONE, json.dumps({'order_id': job['order_id']}))
        print(f"worker {os.getpid()} has finished {job['order_id']}", flush=True)
        channel.basic_ack(method.delivery_tag)
    except (Refused, Unavailable, pika.exceptions.NackError) as error:
        print(f"worker {os.getpid()} has lost {job['order_id']}, which will run again or become a dead letter", flush=True)
        give_up(channel, method, properties, error)


jobs = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
jobs.confirm_delivery()
consume(jobs, QUEUE, work)
